package squeeze

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"strings"
	"testing"
)

// editedPages returns versions of 16 random pages. Each differs from its predecessor in 20 bytes.
func editedPages(versions int) (data []byte) {
	random := rand.NewChaCha8([32]byte{})
	pages := make([]byte, 16*4096)
	random.Read(pages)
	for n := range versions {
		page := pages[n%16*4096:][:4096]
		random.Read(page[random.Uint64()%4076:][:20])
		data = append(data, page...)
	}
	return data
}

func TestRepetitionsBeyondTheWindowOfDeflate(t *testing.T) {
	data := editedPages(1000)
	compressed := Compress(data)
	if limit := 16*4096 + 1000*40; len(compressed) > limit {
		t.Errorf("%d bytes became %d, want at most %d", len(data), len(compressed), limit)
	}
	if got, err := Decompress(compressed, len(data)); err != nil || !bytes.Equal(got, data) {
		t.Errorf("got %d bytes, %v", len(got), err)
	}
}

func TestLimit(t *testing.T) {
	compressed := Compress(make([]byte, 1<<20))
	if _, err := Decompress(compressed, 1<<20-1); err == nil || !strings.Contains(err.Error(), "1048576 bytes, and the limit is 1048575") {
		t.Errorf("got %v", err)
	}
	_, n := binary.Uvarint(compressed)
	understated := append(binary.AppendUvarint(nil, 1000), compressed[n:]...)
	if got, err := Decompress(understated, 1<<20); err == nil {
		t.Errorf("data that claims 1000 bytes gave %d", len(got))
	}
}

func FuzzRoundTrip(f *testing.F) {
	f.Add([]byte("a"))
	f.Add(bytes.Repeat([]byte("abc"), 100))
	f.Add([]byte(strings.Repeat("0123456789abcdefghijklmnopqrstuvwxyz", 2) + "!" + strings.Repeat("\x00", 70) + "?"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if got, err := Decompress(Compress(data), len(data)); err != nil || !bytes.Equal(got, data) {
			t.Errorf("got %x, %v", got, err)
		}
	})
}

func FuzzExpand(f *testing.F) {
	f.Add([]byte{2, 9, 2, 1, 3, 0}, []byte("abcd"), uint16(16))
	f.Fuzz(func(t *testing.T, steps, literals []byte, size uint16) {
		if data, err := expand(steps, literals, uint64(size)); err == nil && len(data) != int(size) {
			t.Errorf("got %d bytes, want %d", len(data), size)
		}
	})
}

func BenchmarkCompress(b *testing.B) {
	data := editedPages(1000)
	b.SetBytes(int64(len(data)))
	for b.Loop() {
		Compress(data)
	}
}
