package fsm

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// Listing is linear: a page reads its own records and one more, while the state grows
// and shrinks.
func TestScanReadsOnlyItsPage(t *testing.T) {
	const limit = 100
	d, random, keys := &driver{t: t}, rand.New(rand.NewPCG(1, 2)), map[string]bool{}
	d.bootstrap(newestVersion, 0)
	for _, share := range []float64{0.9, 0.02, 0.5, 0} {
		for _, i := range random.Perm(8 * blockSlots) {
			key := fmt.Sprintf("%0*d", i%40, i)
			if random.Float64() < share {
				d.take(Command{Key: key, OneOff: true})
				keys[key] = true
			} else {
				d.send(Release, key)
				delete(keys, key)
			}
		}
		var listed []string
		for cursor, more := "", true; more; more = cursor != "" {
			scan := Scan{Cursor: cursor, Limit: limit}
			if !d.Scan(&scan, limit+1) {
				t.Fatalf("the page after %q reads more than %d records", cursor, limit+1)
			}
			var page []Lookup
			page, cursor = scan.Page()
			for _, l := range page {
				listed = append(listed, l.Record.Key)
			}
		}
		if !slices.Equal(listed, slices.Sorted(maps.Keys(keys))) {
			t.Fatalf("the %d listed keys are not the %d keys in order", len(listed), len(keys))
		}
	}
	if d.Size() != 0 {
		t.Errorf("an empty state has size %d", d.Size())
	}
}
