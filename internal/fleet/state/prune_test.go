package state

import (
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"example.com/tenure"
)

func TestPruneLimitsCrashHistory(t *testing.T) {
	table, now := NewTable("f"), time.Now()
	for i := range 1000 {
		table.Crashed(strconv.Itoa(i), now.Add(-time.Duration(i)*time.Second))
	}
	table.Prune("", nil, now, nil)
	if len(table.crashes) != maxCrashed || table.crashes["0"].count != 1 {
		t.Errorf("%d names remain, the newest with %d crashes", len(table.crashes), table.crashes["0"].count)
	}
	table.Prune("", nil, now.Add(2*forgiven), nil)
	if len(table.crashes) != 0 {
		t.Errorf("%d forgiven names remain", len(table.crashes))
	}
}

// The table changes in every pause, as it does when the watch gets the lock.
func TestPruneInSteps(t *testing.T) {
	const tenants = 20 * pruneStep
	for _, keepOneIn := range []int{1, 2, 50, 10 * tenants} {
		table, now := NewTable("f"), time.Now()
		table.SetOnDemand()
		random := rand.New(rand.NewPCG(1, uint64(keepOneIn)))
		used := map[string]bool{}
		add := func() {
			name := strconv.Itoa(len(used))
			used[name] = random.IntN(keepOneIn) == 0
			table.Tenant(name)
		}
		for range tenants {
			add()
		}
		used["0"] = true
		table.Peer("gone/1")
		returns := table.Peer("returns/1")
		visited := 0
		table.Prune("", func(name string) bool {
			if visited++; visited > pruneStep {
				t.Fatalf("%d tenants were visited without a pause", visited)
			}
			return used[name]
		}, now, func() {
			visited = 0
			add()
			if table.Lookup("0").Taker == nil { // it has been visited already
				table.Put(tenure.Record{Key: "f/move/0", Owner: returns.Owner, Epoch: 1, Held: true}, now)
			}
		})
		kept := 0
		for name, want := range used {
			if n := table.Lookup(name); (n != nil) != want || n != nil && n.Name != name {
				t.Fatalf("tenant %s is in use: %t, and the table has %v", name, want, n)
			} else if want {
				kept++
			}
		}
		if cells := len(table.tenants.cells); table.Len() != kept || cells > max(minCells, 5*kept) {
			t.Errorf("%d entries in %d cells, want %d", table.Len(), cells, kept)
		}
		if len(table.peers) != 1 || table.peers[returns.Owner] != returns {
			t.Errorf("the remaining peers are %v", table.peers)
		}
	}
}

// BenchmarkPrune reports the longest time for which Prune holds the fleet's lock.
func BenchmarkPrune(b *testing.B) {
	table := NewTable("f")
	table.SetOnDemand()
	var longest time.Duration
	for b.Loop() {
		for i := range 1_000_000 {
			table.Tenant(strconv.Itoa(i))
		}
		last := time.Now()
		pause := func() { longest, last = max(longest, time.Since(last)), time.Now() }
		table.Prune("", func(name string) bool { return name[len(name)-1] != '0' }, last, pause)
		pause()
	}
	b.ReportMetric(float64(longest.Microseconds()), "µs-locked")
}
