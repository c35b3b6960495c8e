package seats

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"example.com/tenure/internal/httpapi"
)

func TestRecordPlan(t *testing.T) {
	cluster := func(id string) httpapi.Lineage {
		return httpapi.Lineage{ClusterID: id, LargestTTLMillis: 30_000, HighestEpoch: 100}
	}
	of := func(id string, rounds int) record {
		return record{Fleet: "app", Lineage: cluster(id), Challenge: rounds}
	}
	voter := func(c recordSituation) recordSituation {
		c.connected, c.member, c.bound = true, true, true
		return c
	}
	a, b := cluster("a"), cluster("b")
	longer, later, slightlyLater := a, a, a
	longer.LargestTTLMillis++
	later.HighestEpoch += epochSlack + 1
	slightlyLater.HighestEpoch += epochSlack
	otherFleet := record{Fleet: "other", Lineage: a, Challenge: challengeRounds}

	for _, c := range []struct {
		name            string
		recordSituation recordSituation
		want            recordAction
	}{
		{"a new replica creates the first cluster", recordSituation{}, initialize},
		{"unless it is stopping", recordSituation{leaving: true}, await},
		{"one that knows a cluster needs a record", recordSituation{own: a, unchanged: time.Hour}, await},
		{"another fleet's record changes nothing", recordSituation{record: otherFleet, unchanged: time.Hour}, await},

		{"a short election starts no challenge", recordSituation{record: of("a", 0), own: a, unchanged: challengeAfter - 1}, await},
		{"a longer one does", recordSituation{record: of("a", 0), own: a, unchanged: challengeAfter}, challenge},
		{"also on a new replica", recordSituation{record: of("a", 0), unchanged: challengeAfter}, challenge},
		{"a cluster that has just written gets a round", recordSituation{record: of("a", 0), unchanged: defaultRound - 1, rewritten: true}, await},
		{"unless it may be stopping", recordSituation{record: of("a", 0), unchanged: challengeAfter, rewritten: true, unreached: true}, challenge},
		{"which is soon excluded", recordSituation{record: of("a", 0), unchanged: defaultRound - 1, rewritten: true, unreached: true, stray: true}, await},
		{"the first round must stand", recordSituation{record: of("a", 1), unchanged: defaultRound - 1}, await},
		{"one round is not enough, however long", recordSituation{record: of("a", 1), unchanged: time.Hour}, challenge},
		{"the last round must stand", recordSituation{record: of("a", 2), unchanged: defaultRound - 1, scanned: true}, await},
		{"and then allows a recovery", recordSituation{record: of("a", 2), unchanged: defaultRound, scanned: true}, supersede},
		{"a replica that has neither data nor the epochs comes later", recordSituation{record: of("a", 2), unchanged: defaultRound}, await},
		{"and a stray one much later", recordSituation{record: of("a", 2), unchanged: strayPatience - 1, stray: true}, await},
		{"but it does recover", recordSituation{record: of("a", 2), unchanged: strayPatience, stray: true}, supersede},
		{"an abandoned reservation allows a recovery", recordSituation{record: of("a", 3), unchanged: shortestRound + headStart}, supersede},
		{"a failure of the store costs a round", recordSituation{record: of("a", 2), unchanged: time.Hour, faltered: true}, challenge},
		{"a stopping replica recovers nothing", recordSituation{record: of("a", 2), unchanged: time.Hour, leaving: true}, await},

		{"a voter leaves a current record alone", voter(recordSituation{record: of("a", 0), own: slightlyLater}), await},
		{"it removes a challenge", voter(recordSituation{record: of("a", 1), own: a}), confirm},
		{"but not while it stops", voter(recordSituation{record: of("a", 1), own: a, leaving: true}), await},
		{"also before it has bound the store", recordSituation{record: of("a", 1), own: a, connected: true, member: true}, confirm},
		{"it records a larger TTL", voter(recordSituation{record: of("a", 0), own: longer}), confirm},
		{"and a much higher epoch", voter(recordSituation{record: of("a", 0), own: later}), confirm},
		{"it marks the record once all replicas use permits", voter(recordSituation{record: of("a", 0), own: a, permits: true}), confirm},
		{"it creates an absent record", voter(recordSituation{own: a}), confirm},
		{"but only in its fleet's store", recordSituation{own: a, connected: true, member: true}, await},
		{"a spare creates none", recordSituation{own: a, connected: true, bound: true}, await},
		{"but it removes a challenge that it sees", recordSituation{record: of("a", 1), own: a, connected: true}, confirm},

		{"another cluster's record is challenged", voter(recordSituation{record: of("b", 0), own: a, unchanged: defaultRound}), challenge},
		{"with the same patience", voter(recordSituation{record: of("a", 2), own: b, unchanged: defaultRound - 1}), await},
		{"before it is claimed", voter(recordSituation{record: of("a", 2), own: b, unchanged: defaultRound}), confirm},
		{"a cluster with lower epochs gives way to a recovery", voter(recordSituation{record: record{Fleet: "app", Lineage: later, Challenge: 2}, own: b, unchanged: defaultRound}), yield},
		{"unless the operator has abandoned the recorded one", voter(recordSituation{record: record{Fleet: "app", Lineage: later, Challenge: 2}, own: b, abandoned: "a", unchanged: defaultRound}), confirm},
		{"if that cluster responds, the replica follows it", voter(recordSituation{record: of("a", 0), own: b, defended: true}), yield},
		{"also without a leader", recordSituation{record: of("a", 0), own: b, defended: true}, yield},
		{"but not on a store that its cluster has not confirmed", recordSituation{record: of("a", 0), own: b, defended: true, connected: true}, await},
		{"an isolated replica keeps its own cluster", recordSituation{record: of("a", 0), own: a, defended: true}, await},
	} {
		c.recordSituation.fleet = "app"
		if got := c.recordSituation.next(); got != c.want {
			t.Errorf("%s: got recordAction %d, want %d", c.name, got, c.want)
		}
	}
}

func TestRecordOnlyGrows(t *testing.T) {
	old := record{Challenge: 3, Lineage: httpapi.Lineage{ClusterID: "b", Predecessors: []string{"a", "c"}, LargestTTLMillis: 60, HighestEpoch: 5}}
	got := old.naming("app", httpapi.Lineage{ClusterID: "c", Predecessors: []string{"x", "a"}, LargestTTLMillis: 30, HighestEpoch: 9})
	want := record{Format: 1, Fleet: "app", Lineage: httpapi.Lineage{ClusterID: "c", Predecessors: []string{"x", "a", "b"}, LargestTTLMillis: 60, HighestEpoch: 9}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
	for i := range 2 * maxRecorded {
		got = got.naming("app", httpapi.Lineage{ClusterID: fmt.Sprint(i)})
	}
	if len(got.Predecessors) != maxRecorded || got.Predecessors[0] != fmt.Sprint(2*maxRecorded-2) {
		t.Errorf("the predecessors are %v", got.Predecessors)
	}
}

// A permit is safe if the rounds that follow its read outlast it on a clock that is 10% faster.
func TestRoundsOutlastEveryPermit(t *testing.T) {
	for _, ttl := range []time.Duration{time.Second, 18 * time.Second, 21 * time.Second, DefaultLargestTTL, time.Hour} {
		r := record{Lineage: httpapi.Lineage{LargestTTLMillis: ttl.Milliseconds()}}
		if both := challengeRounds * r.round(); both < ttl+readInterval {
			t.Errorf("TTL %v: the rounds last %v", ttl, both)
		}
		if manual := max(ttl, challengeRounds*shortestRound); r.permit() > manual*9/10 {
			t.Errorf("TTL %v: a permit of %v outlasts a manual recovery's wait", ttl, r.permit())
		}
		for ; r.Challenge <= challengeRounds+1; r.Challenge++ {
			var left time.Duration
			for next := r.challenged(); next.Challenge <= challengeRounds; next.Challenge++ {
				left += recordSituation{record: next, scanned: true}.patience()
			}
			if r.permit() > left*9/10 {
				t.Errorf("TTL %v, round %d: a permit of %v outlasts the remaining %v", ttl, r.Challenge, r.permit(), left)
			}
		}
	}
}

func TestRecordFormat(t *testing.T) {
	r := record{stored: []byte(`{"format":1,"fleet":"app","cluster_id":"b","predecessors":["a"],"largest_ttl_ms":30000,"highest_epoch":7,"challenge":2,"nonce":"N"}`)}
	want := record{1, "app", httpapi.Lineage{ClusterID: "b", Predecessors: []string{"a"}, LargestTTLMillis: 30_000, HighestEpoch: 7}, 2, false, "N", r.stored}
	if err := r.decode(); err != nil || !reflect.DeepEqual(r, want) {
		t.Errorf("got %+v, %v", r, err)
	}
	if err := (&record{stored: []byte(`{"format":2,"fleet":7}`)}).decode(); err == nil || err.Error() != "it has format 2, and this release reads format 1" {
		t.Errorf("a newer format: %v", err)
	}
}
