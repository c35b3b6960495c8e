package machine

import (
	"slices"
	"testing"
	"time"
)

// The leader reads the results of an entry while Raft applies later ones, such as a barrier.
func TestResultsOutlastLaterEntries(t *testing.T) {
	r := newReplica(t)
	results := r.apply(1, acquire("first", time.Minute))
	want := slices.Clone(results)
	r.apply(1, acquire("second", time.Minute))
	if len(results) != 1 || !slices.Equal(results, want) {
		t.Errorf("the results of the first entry are %+v, and were %+v", results, want)
	}
}
