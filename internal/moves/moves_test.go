package moves

import (
	"maps"
	"strconv"
	"testing"
)

func TestLacks(t *testing.T) {
	moved := New().Append("a")
	long := moved
	for i := range 2 * maxHistory {
		long = long.Append(strconv.Itoa(i))
	}
	if len(long) != maxHistory {
		t.Errorf("the history has %d moves, want %d", len(long), maxHistory)
	}
	for name, c := range map[string]struct {
		history History
		want    bool
	}{
		"the moved directory":       {moved, false},
		"moved again":               {moved.Append("b"), false},
		"moved too often to tell":   {long, false},
		"older release":             {nil, false},
		"copy left behind":          {New(), true},
		"copy at another address":   {New().Append("x"), true},
		"copy that has moved twice": {New().Append("x").Append("y"), true},
	} {
		if got := c.history.Lacks(moved.Last()); got != c.want {
			t.Errorf("%s: Lacks = %v, want %v", name, got, c.want)
		}
		if c.history.Lacks(Move{}) {
			t.Errorf("%s: stale although no move is known", name)
		}
	}
}

func TestMerge(t *testing.T) {
	known := Latest{"a": {1, "x"}, "b": {2, "x"}, "c": {1, "x"}}
	other := Latest{"a": {1, "y"}, "b": {1, "y"}, "c": {2, "y"}, "d": {1, "y"}}
	want := Latest{"a": {1, "x"}, "b": {2, "x"}, "c": {2, "y"}, "d": {1, "y"}}
	if got, changed := known.Merge(other); !changed || !maps.Equal(got, want) || len(known) != 3 {
		t.Errorf("got %v, %v; the receiver is now %v", got, changed, known)
	}
	if _, changed := want.Merge(other); changed {
		t.Error("a repeated merge reports a change")
	}
}
