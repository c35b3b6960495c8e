package leader

import (
	"cmp"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"example.com/tenure/fsm"
)

func TestArrangeIsAStableSort(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var e entry
		for i, slot := range rapid.SliceOf(rapid.Uint32Max(9)).Draw(t, "slots") {
			e.add(&fsm.Command{Number: fsm.Number{Slot: slot}, Epoch: uint64(i)}, source{item: i})
		}
		want := slices.Clone(e.commands)
		slices.SortStableFunc(want, func(a, b fsm.Command) int { return cmp.Compare(a.Number.Slot, b.Number.Slot) })
		e.arrange()
		for i, c := range want {
			if e.commands[i] != c || e.sources[i].item != int(c.Epoch) {
				t.Fatalf("position %d has %+v from %d, want %+v", i, e.commands[i], e.sources[i].item, c)
			}
		}
	})
}
