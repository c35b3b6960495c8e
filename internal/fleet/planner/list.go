package planner

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/internal/fleet/placement"
	"example.com/tenure/internal/fleet/state"
)

// A Tenant is an entry of the tenant list.
type Tenant struct {
	Name   string
	Weight int
}

// listTime is how long a list may take, and how long a replica plans that can't read it.
const listTime = time.Minute

// blind reports whether the list could not be read for so long that another replica should
// try: this one is the last in the queue then.
func (p *Planner) blind() bool { return !p.unread.IsZero() && time.Since(p.unread) >= listTime }

// listTenants reads the list of tenants when that is due, and has the table agree
// with it. It is false if it has to wait until the members are the same for a
// while, so that the first replica of a new fleet doesn't get all.
func (p *Planner) listTenants(ctx context.Context) bool {
	if p.List == nil || p.reading == nil && time.Now().Before(p.nextList) {
		return true
	}
	var quiet bool
	p.WithTable(func(table *state.Table) { quiet = p.settled(table, time.Now()) })
	if !quiet {
		return false
	}
	list := p.readList(ctx)
	if list == nil {
		if p.unread.IsZero() {
			p.unread = time.Now()
		}
		p.nextList = time.Now().Add(min(p.Every, planEvery))
		return true
	}
	p.unread = time.Time{}
	p.nextList = time.Now().Add(p.Every)
	p.takeIn(ctx, list)
	return true
}

// A reading is a call for the list.
type reading struct {
	began time.Time
	over  chan struct{} // closed when it has returned
	list  []Tenant      // nil if there is none to go by
}

// readList returns nil if there is no list to go by, or none yet: a plan waits for it only so long.
func (p *Planner) readList(ctx context.Context) []Tenant {
	r := p.reading
	if r == nil {
		r = &reading{began: time.Now(), over: make(chan struct{})}
		p.reading = r
		p.Work.Go(func() {
			defer close(r.over)
			r.list = p.callList(ctx)
		})
		select {
		case <-r.over:
		case <-time.After(min(planEvery, p.Work.Patience/2)): // who leaves gives up where nothing moves for a Patience
		case <-ctx.Done(): // the next planner need not wait for this list
		}
	}
	select {
	case <-r.over:
		p.reading = nil
	default:
		return nil
	}
	if r.began.Before(p.began) { // it is of when this replica planned before
		return nil
	}
	return r.list
}

func (p *Planner) callList(ctx context.Context) []Tenant {
	ctx, cancel := context.WithTimeout(ctx, listTime)
	defer cancel()
	var list []Tenant
	call := p.Work.Call("the list of tenants", func() (err error) {
		list, err = p.List(ctx)
		return err
	})
	if !call.Wait(ctx, p.Work.Patience) {
		p.Logger.Error("the tenant list function ignores its cancelled context; no list is read until it returns")
		<-call.Returned
	}
	err := call.Err
	if err == nil && !slices.ContainsFunc(list, func(t Tenant) bool { return state.IsTenant(t.Name) }) {
		err = fmt.Errorf("ignoring a list with %d names, none of them valid", len(list))
	}
	if err != nil {
		p.Logger.Warn("failed to list tenants", "error", err)
		return nil
	}
	return list
}

// reweigh has all tenants count their means if those of a replica's are off by more than noise. That of
// many tenants partly cancels out: the squares add up.
func (p *Planner) reweigh() {
	off, squares := make(map[*state.Peer]float64), make(map[*state.Peer]float64)
	p.WithTable(func(table *state.Table) {
		for t := range table.All() {
			if weight := p.weights[t.Name]; weight != 0 {
				most := float64(placement.Noise(weight))
				off[t.Owner] += float64(p.means[t.Name] - weight)
				squares[t.Owner] += most * most
			}
		}
	})
	for r := range off {
		if off[r]*off[r] > squares[r] {
			p.weights = p.means
		}
	}
}

// takeIn has the table agree with a list.
func (p *Planner) takeIn(ctx context.Context, list []Tenant) {
	before, means := p.weights, p.means
	p.weights, p.means = make(map[string]int64, len(list)), make(map[string]int64, len(list))
	var invalid []string
	for _, t := range list {
		if !state.IsTenant(t.Name) {
			invalid = append(invalid, t.Name)
			continue
		}
		mean := placement.Smooth(means[t.Name], placement.Scale(t.Weight))
		p.means[t.Name], p.weights[t.Name] = mean, cmp.Or(before[t.Name], mean)
	}
	if len(invalid) > 0 {
		p.Logger.Warn("ignoring invalid names in the tenant list; a name is 1 to 256 bytes of UTF-8 without control characters",
			"count", len(invalid), "example", fmt.Sprintf("%.64q", invalid[0]))
	}
	p.reweigh()
	p.heavy, p.expires, p.firstList = findHeavy(p.weights), time.Time{}, cmp.Or(p.firstList, time.Now())
	p.syncTenants(ctx, before)
}

// syncTenants puts new tenants into the table, for the next plan to give away, and
// retires those that two lists in a row lack; before are the weights of the list before.
func (p *Planner) syncTenants(ctx context.Context, before map[string]int64) {
	var retired []string
	missing := make(map[string]int64)
	p.WithTable(func(table *state.Table) {
		for name := range p.weights {
			table.Tenant(name)
		}
		for t := range table.All() {
			name := t.Name
			if p.listed(t) || t.Retired || t.Epoch == 0 {
				continue
			}
			if p.missing[name] != 0 {
				retired = append(retired, p.Keys.Retired(name))
			}
			missing[name] = max(before[name], p.missing[name], placement.One) // nothing moves before it is retired
		}
	})
	p.missing = missing
	if len(missing) > 0 {
		level := hclog.Info
		if len(missing)*10 > len(p.weights) { // the list may be truncated
			level = hclog.Warn
		}
		p.Logger.Log(level, "tenants are missing from the list; those missing twice in a row are retired",
			"missing", len(missing), "retired", len(retired), "listed", len(p.weights))
	}
	p.amend(ctx, retired, nil)
}

// listed reports whether this replica's list has a tenant, or the fixed list of another one.
func (p *Planner) listed(t *state.Tenant) bool { return p.weights[t.Name] != 0 || t.Announced() }

// dropped reports whether every replica that stays has a fixed list without the tenant. Unlike a
// polled list, a fixed one needs no second reading.
func (p *Planner) dropped(t *state.Tenant, peers []*state.Peer) bool {
	if p.Digest == "" || len(p.weights) == 0 || t.Epoch == 0 || p.listed(t) {
		return false
	}
	return !slices.ContainsFunc(peers, func(r *state.Peer) bool {
		return !r.Leaving && r.List() != p.Digest && !slices.Contains(t.Barred, r)
	})
}

// amend sets the marks of retired tenants, and removes those of tenants that are back. A later
// list or plan repeats what fails.
func (p *Planner) amend(ctx context.Context, retired, back []string) {
	if len(retired)+len(back) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, p.Work.TTL) // another one may plan after that
	defer cancel()
	if err := keyspace.Mark(ctx, p.Store, string(p.Keys), retired...); err != nil {
		p.Logger.Warn("failed to retire tenants", "error", err)
	}
	if len(back) > 0 {
		if err := keyspace.Unmark(ctx, p.Store, string(p.Keys), back...); err != nil {
			p.Logger.Warn("failed to restore retired tenants that are listed again", "error", err)
			return
		}
		p.Logger.Info("retired tenants are listed again", "count", len(back))
	}
}

// weight returns what a tenant counts in a plan.
func (p *Planner) weight(name string) int64 {
	return max(p.weights[name], p.missing[name], placement.One)
}
