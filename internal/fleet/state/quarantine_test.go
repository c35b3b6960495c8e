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

func TestFastClockProlongsNoQuarantine(t *testing.T) {
	for lead, want := range map[time.Duration]bool{0: true, time.Minute: true, 30 * 24 * time.Hour: false} {
		table, now := NewTable("books"), time.Now()
		for i, owner := range []string{"r1/a", "r1/b"} {
			key := CallTrial("books", owner, "ann", "", i+1, now.Add(lead))
			table.Put(tenure.Record{Key: key, Owner: "marker", Epoch: 1, Held: true}, now)
		}
		if got := table.InQuarantine("ann", now); got != want {
			t.Errorf("with a lead of %v, the tenant is quarantined: %t, want %t", lead, got, want)
		}
	}
}
