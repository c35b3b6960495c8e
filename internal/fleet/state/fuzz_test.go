package state

import (
	"strings"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
)

// Every replica parses every key below the fleet's name, whoever wrote it. No key may
// panic the table, or leave a member, an order or a quarantine behind once it is released.
func FuzzTable(f *testing.F) {
	const owner = "r1/a"
	k, began := Keys("f"), time.Unix(1e9, 0)
	member := k.Member(owner, Member{Replica: "r1"}, nil)
	for _, key := range []string{
		k.Planner(), k.Plan(owner, "t", "balance"), k.Move("t"), k.Bar(owner, "t"), k.Unserved("t", began),
		k.Cordon("r1"), k.Retired("t"), k.DemandMark(), k.Full(owner), k.Backlog(owner), k.Counts(owner, 1, 2),
		k.Weight("t", 3), k.Mean(owner, 4), k.Unreachable(owner, "r2/b"), k.Opening(owner, 1), k.Opened(owner, 1),
		k.Trial("r2/b", "t", 2, began), k.Probation("r2/b", "t", 1, began), k.Reports(owner) + "{}",
		k.Order(keys.Instruction{Verb: keys.Reopen, ID: "1", Tenant: "t"}),
	} {
		f.Add(strings.Join([]string{member, k.Tenant("t"), key}, "\n"))
	}
	f.Fuzz(func(t *testing.T, lines string) {
		table := NewTable("f")
		for _, held := range []bool{true, false} {
			for key := range strings.SplitSeq(lines, "\n") {
				if strings.HasPrefix(key, "f/") {
					table.Put(tenure.Record{Key: key, Owner: owner, Epoch: 1, Held: held}, began)
				}
			}
			table.Status().Attention()
			table.OrphansFor(owner, began.Add(time.Minute))
			table.ProbeTargets(owner)
			table.PublishedCause("t")
		}
		if running, orders, quarantined := table.Running(), table.Orders(), table.Quarantined(began); len(running)+len(orders)+len(quarantined) > 0 {
			t.Errorf("released keys left the members %v, the orders %v and the quarantines %v", running, orders, quarantined)
		}
	})
}
