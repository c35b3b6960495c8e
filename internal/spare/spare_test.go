package spare

import (
	"slices"
	"testing"
)

// A slice carries nothing over from its previous user, whatever their lengths are.
func TestSlicesAreZero(t *testing.T) {
	var p Pool[int]
	for range 20 { // under the race detector, a pool drops some of its slices
		for _, n := range []int{1, smallest - 1, smallest, smallest + 1, 2 * smallest, 1000, 600, 1024, largest, largest + 1} {
			s := p.Make(n)
			if len(s) != n || cap(s) >= 2*n || slices.Max(s) != 0 {
				t.Fatalf("Make(%d) has length %d, capacity %d and the value %d", n, len(s), cap(s), slices.Max(s))
			}
			for i := range s {
				s[i] = 1
			}
			p.Free(s[:n/2])
		}
	}
}

// A slice of another capacity would be too short for some of its class.
func TestForeignSlicesAreDropped(t *testing.T) {
	var p Pool[int]
	p.Free(nil)
	p.Free(make([]int, 100))
	if s := p.Make(128); len(s) != 128 {
		t.Errorf("Make(128) has length %d", len(s))
	}
}
