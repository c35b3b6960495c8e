package state

import (
	"testing"
	"time"

	"example.com/tenure"
)

func TestRecentTrialDoesNotReviveAnOldOne(t *testing.T) {
	table, now := NewTable("books"), time.Now()
	for _, key := range []string{
		CallTrial("books", "r1/a", "ann", "c0ffee", 2, now.Add(-time.Hour)),
		CallTrial("books", "r2/b", "ann", "decade", 1, now),
	} {
		table.Put(tenure.Record{Key: key, Owner: "marker", Epoch: 1, Held: true}, now)
	}
	if got := table.Evidence("ann", "facade").JobCrashes; got != 1 {
		t.Errorf("another job starts with %d crashes, want 1", got)
	}
}
