package embedded

import (
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

func TestInboxWaitsForTheStartButNotForASilentChild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		parent, child := net.Pipe()
		in := &inbox{pipe: parent}
		for _, delay := range []time.Duration{time.Hour, 14 * time.Second, 14 * time.Second} {
			time.AfterFunc(delay, func() { _, _ = child.Write([]byte{'\n'}) })
			if _, err := in.Read(make([]byte, 1)); err != nil {
				t.Fatalf("a message after %v: %v", delay, err)
			}
		}
		began := time.Now()
		if _, err := in.Read(make([]byte, 1)); !errors.Is(err, errSilent) || time.Since(began) != 15*time.Second {
			t.Errorf("no message: %v after %v", err, time.Since(began))
		}
	})
}
