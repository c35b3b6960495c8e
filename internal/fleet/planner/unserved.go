package planner

import (
	"context"
	"slices"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// mostComplaints is for how many tenants the planner says that.
const mostComplaints = 1000

// reportUnserved says since when nobody serves a tenant, by keys, so that it can be seen
// by whoever looks at the leases. The tenant's own key tells it, unless nobody ever had that,
// or replicas had it since and could not open the tenant.
func (p *Planner) reportUnserved(ctx context.Context) {
	var over []*holder.Lease
	var names, keys []string
	p.WithTable(func(table *state.Table) {
		for name, lease := range p.unserved {
			t := table.Tenant(name)
			if t.Retired || t.Epoch == 0 && !p.listed(t) || t.Served() && time.Since(t.Since) > planEvery || lease.Err() != nil {
				if t.Epoch == 0 && !p.listed(t) {
					t.SetLost(time.Time{}) // it may be listed again
				}
				delete(p.unserved, name)
				over = append(over, lease)
			}
		}
		var lost []*state.Tenant
		for t := range table.Orphans() {
			if len(t.Barred) > 0 {
				lost = append(lost, t)
			}
		}
		for _, name := range p.unhad {
			if t := table.Tenant(name); t.Epoch == 0 {
				if t.Lost.IsZero() {
					t.SetLost(time.Now())
				}
				lost = append(lost, t)
			}
		}
		for _, t := range lost {
			if p.unserved[t.Name] == nil && time.Since(t.Lost) > planEvery && len(p.unserved)+len(keys) < mostComplaints {
				names, keys = append(names, t.Name), append(keys, p.Keys.Unserved(t.Name, t.Lost))
			}
		}
	})
	p.Work.ReleaseAll(over)
	if len(keys) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, p.Work.TTL)
	defer cancel()
	for i, r := range p.Holder.AcquireMany(ctx, keys, task.Sign) {
		if r.Err == nil {
			p.unserved[names[i]] = r.Lease
		}
	}
}

// logQuarantines logs each new quarantine once.
func (p *Planner) logQuarantines() {
	var current []state.Quarantined
	p.WithTable(func(table *state.Table) { current = table.Quarantined(time.Now()) })
	for _, q := range current {
		if !slices.Contains(p.quarantined, q) {
			p.Logger.Error("tenant is quarantined because replicas crashed during its Alarm, or during or soon after its Open", "tenant", q.Tenant, "crashes", q.Crashes, "until", q.Until)
		}
	}
	p.quarantined = current
}
