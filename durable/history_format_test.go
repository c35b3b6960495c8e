package durable

import (
	"bytes"
	"errors"
	"reflect"
	"testing"
	"time"
)

// SetClock replaces the clock that dates writes and expires history.
func (s *Store) SetClock(now func() time.Time) { s.now = now }

// PeekHead returns the epochs of an encoded head.
func PeekHead(id string, data []byte) (seal, tail uint64) {
	h, _ := decodeHead(id, data)
	return h.seal, h.tail
}

// AtticID returns the ID under which a key's history is stored.
func AtticID(key string) string { return keyStore{id: keyID(key)}.attic().id }

// BinID returns the ID under which the copies of an erased key are stored.
func BinID(key string) string { return keyStore{id: keyID(key)}.bin().id }

func timedHead() head {
	h := layeredHead
	h.lineage = lineage{Since: 1 << 60, Writer: 7, Past: upload{7, 1}, Restored: bookmark{2, 5}, Restores: true}
	return h
}

// A backend may recognize a head by its first 24 bytes.
func TestEveryHeadVersionStartsWithItsNonce(t *testing.T) {
	for version, h := range map[byte]head{formatVersion: {seal: 1}, layeredVersion: layeredHead, timedVersion: timedHead()} {
		a, b := encodeHead("id", h), encodeHead("id", h)
		if a[7] != version || bytes.Equal(a[8:16], b[8:16]) || bytes.Equal(a[16:24], b[16:24]) {
			t.Errorf("two heads of version %d start with %x and %x", version, a[:24], b[:24])
		}
		if got, err := decodeHead("id", a); err != nil || !sameHead(got, h) {
			t.Errorf("version %d became %+v, %v", version, got, err)
		}
	}
	if _, err := decodePlainHead("id", encodeHead("id", timedHead())); !errors.Is(err, ErrUnknownFormat) {
		t.Errorf("a reader of versions 1 and 3 got %v", err)
	}
}

func TestIndexLargerThanAnObject(t *testing.T) {
	k := New(NewMemDisk().Mount(nil)).at(keyID("k"))
	c := &chapter{id: upload{9, 1}, head: timedHead(), earlier: timedHead().unknownSpan(), segments: make([]entry, 120_000)}
	c.segments[len(c.segments)-1].LastSeq = 1
	if err := errors.Join(k.createAttic(t.Context()), k.putIndex(t.Context(), c)); err != nil || len(c.encode(k.id)) <= MaxObjectBytes {
		t.Fatal(err)
	}
	if got, err := k.readChapter(t.Context(), c.id); err != nil || !reflect.DeepEqual(got, c) {
		t.Errorf("the index does not round-trip: %v", err)
	}
}

func FuzzHistory(f *testing.F) {
	h := encodeHead("id", timedHead())
	f.Add(h[prefixBytes : len(h)-4])
	f.Add((&chapter{head: timedHead(), earlier: timedHead().unknownSpan(), segments: []entry{{41, 42, 5, 0, 0, 9}}}).encode("id"))
	f.Add([]byte("past-pack-1-2-3.tmp"))
	f.Fuzz(func(t *testing.T, payload []byte) {
		if h, err := decodeHead("id", frameAs(timedVersion, "id/head", payload)); err == nil {
			if again, err := decodeHead("id", encodeHead("id", h)); err != nil || !sameHead(again, h) {
				t.Errorf("%+v became %+v, %v", h, again, err)
			}
		}
		if c, err := decodeChapter("id", upload{9, 1}, payload); err == nil && len(c.spans()) > len(c.earlier)+1 {
			t.Error("a chapter adds more than one span")
		}
		if p, ok := parsePast(string(payload)); ok && !bytes.HasPrefix(payload, []byte(p.name())) {
			t.Error("the name does not round-trip")
		}
	})
}
