package cli

import (
	"testing"
	"time"

	"example.com/tenure/holder"
)

// joinOlderReplica makes a replica of 0.4.0 a member until leave is called.
func (s *bookshop) joinOlderReplica() (leave func()) {
	h, err := holder.New(holder.Config{Store: s.cluster, Replica: "old", TTL: 30 * time.Second})
	s.check(err)
	_, err = h.Acquire(s.Context(), "books/m/"+h.Owner()+"?v=3")
	s.check(err)
	return func() { s.check(h.Close(s.Context())) }
}

func TestCompressionSetting(t *testing.T) {
	s := newBookshop(t)
	s.data(0, `^compression: on\n$`, "compression")
	s.data(2, `on or off`, "compression", "zstd")
	leave := s.joinOlderReplica()
	s.data(0, `^compression: off\n`, "compression", "off")
	s.data(1, `replica old/.* uses Tenure 0.4.0 or earlier`, "compression", "on")
	s.data(0, `^compression: off\n$`, "compression")
	leave()
	s.data(0, `^compression: on\n$`, "compression", " ON")

	s.data(0, `30d`, "retention", "30d")
	s.write("ann", "a")
	s.data(0, `restored ann`, "restore", "ann", "--from", s.live)
	s.data(0, `HISTORY BYTES\nann .* [1-9]\d\d\n`, "list")
	s.data(0, `"history_bytes":[1-9]`, "show", "ann", "-o", "json")
}
