package watch

import (
	"strings"
	"testing"

	"example.com/tenure"
)

func TestLongNamesShortenTheRing(t *testing.T) {
	const size, appended = 100, 1000
	for keyBytes, want := range map[int]uint64{1: size, nameBytes: size, eventBytes + 2*nameBytes: size / 2} {
		r := NewRing(size)
		for index := range uint64(appended) {
			r.Append(index+1, []tenure.Event{{Record: tenure.Record{Key: strings.Repeat("k", keyBytes)}}})
		}
		if r.since(appended-want) == nil || r.since(appended-want-1) != nil {
			t.Errorf("with keys of %d bytes, the ring does not keep exactly %d events", keyBytes, want)
		}
		r.Close()
	}
}
