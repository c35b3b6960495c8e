package main

import (
	"testing"

	"example.com/tenure/embedded"
)

var nodes *embedded.Launcher[settings]

func TestMain(m *testing.M) {
	nodes = embedded.MainWith(configFrom)
	m.Run()
}

func TestReplica(t *testing.T) {
	r, err := nodes.Open(t.Context(), settings{Dir: t.TempDir(), Addr: "127.0.0.1:7501"})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if _, err := r.Holder().AcquireWait(t.Context(), "tenant-42"); err != nil {
		t.Fatal(err)
	}
}
