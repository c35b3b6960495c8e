package fleet

import (
	"encoding/binary"
	"testing"
)

func TestValuesAreUniqueAcrossKeys(t *testing.T) {
	c, seen := newCounter(), make(map[uint64]bool)
	for range blockSize + 2 {
		for _, key := range []string{"a", "b"} {
			value := c.next(key)
			if seen[value] {
				t.Fatalf("%s got %d, which was already used", key, value)
			}
			seen[value] = true
		}
	}
}

func TestKeyIn(t *testing.T) {
	c := newCounter()
	c.track("k", 100_002)
	for message, want := range map[string]string{
		"[100001,100002]": "k", "0000100002": "k", string(binary.BigEndian.AppendUint64(nil, 100_002)): "k",
		"[100001]": "", "expires 1761000020": "",
	} {
		if got := c.keyIn([]byte(message)); got != want {
			t.Errorf("%q has a write to %q, want %q", message, got, want)
		}
	}
}
