package view

import (
	"slices"
	"testing"

	"example.com/tenure/internal/httpapi"
)

func lineage(id string, predecessors ...string) httpapi.Lineage {
	return httpapi.Lineage{ClusterID: id, Predecessors: predecessors}
}

func voter(name, leader string, cluster httpapi.Lineage) httpapi.Status {
	s := httpapi.Status{Addr: "peer:1", ClusterID: cluster.ClusterID, Leader: leader, Seats: &httpapi.Seats{Name: name, Lineage: cluster}}
	s.Predecessors = cluster.Predecessors
	return s
}

func TestWhichObservationsChangeTheCluster(t *testing.T) {
	learn := func(s httpapi.Status) func(*View) { return func(v *View) { v.Learn(s) } }
	adopt := func(s httpapi.Status) func(*View) { return func(v *View) { v.Adopt(s) } }
	follow := func(old string) func(*View) { return func(v *View) { v.FollowRecord(lineage("b", "a"), old) } }
	for _, c := range []struct {
		name     string
		recorded bool
		known    string
		observe  func(*View)
		want     string
		rival    bool
	}{
		{name: "the first working cluster", observe: learn(voter("app", "n1", lineage("a"))), want: "a"},
		{name: "one without a leader", observe: learn(voter("app", "", lineage("a")))},
		{name: "one with another name", observe: learn(voter("other", "n1", lineage("a")))},
		{name: "an abandoned one", known: "a", observe: learn(voter("app", "n1", lineage("abandoned", "a"))), want: "a"},
		{name: "an unrelated one", known: "a", observe: learn(voter("app", "n1", lineage("x"))), want: "a", rival: true},
		{name: "a successor", known: "a", observe: learn(voter("app", "", lineage("b", "a"))), want: "b"},
		{name: "a successor that only a peer names", recorded: true, known: "a", observe: learn(voter("app", "", lineage("b", "a"))), want: "a"},
		{name: "a recorded successor", recorded: true, known: "a", observe: follow("a"), want: "b"},
		{name: "a record that was read for an earlier cluster", recorded: true, known: "c", observe: follow("a"), want: "c"},
		{name: "the replica's own node", known: "a", observe: adopt(voter("app", "", lineage("x"))), want: "x"},
		{name: "an empty node", known: "a", observe: adopt(httpapi.Status{}), want: "a"},
	} {
		v := New(Config{Name: "app", Abandoned: "abandoned", Recorded: c.recorded})
		v.Resume(lineage(c.known))
		c.observe(v)
		if got := v.Lineage().ClusterID; got != c.want || (v.Rival() != "") != c.rival {
			t.Errorf("%s: got cluster %q and rival %q, want cluster %q", c.name, got, v.Rival(), c.want)
		}
	}
}

func TestFollowedRecordSupersedesTheOldCluster(t *testing.T) {
	v := New(Config{Name: "app", Recorded: true})
	v.Resume(lineage("old"))
	v.FollowRecord(lineage("new", "1", "2", "3", "4", "5", "6", "7", "8", "old"), "old")
	if got, want := v.Lineage().Predecessors, []string{"old", "1", "2", "3", "4", "5", "6", "7"}; !slices.Equal(got, want) {
		t.Errorf("got the predecessors %q, want %q", got, want)
	}
}

// A successor on release 0.8.0 reports no epoch before its first grant. If it is lost then, the next recovery relies on the spares.
func TestSuccessorLowersNoKnownEpoch(t *testing.T) {
	const epoch = 1 << 50
	v := New(Config{Name: "app"})
	v.Resume(httpapi.Lineage{ClusterID: "a", HighestEpoch: epoch})
	v.Learn(voter("app", "n1", lineage("b", "a")))
	if got := v.Lineage(); got.ClusterID != "b" || got.HighestEpoch != epoch {
		t.Errorf("got %+v, want cluster b with the epoch %d", got, uint64(epoch))
	}
}
