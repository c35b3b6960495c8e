package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/disk"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/load"
)

// AttrReports is the member key parameter of a replica that publishes reports and
// follows orders.
const AttrReports = "reports"

// messages holds the keys that pass between replicas and operators.
type messages struct {
	reports map[string]string // the owner by key; parsed only when a status is needed
	orders  map[string]struct{}
}

// putMessage takes in a report or an order, and ignores any other record.
func (t *Table) putMessage(key keys.Key, r tenure.Record) {
	m := &t.messages
	if m.reports == nil {
		m.reports, m.orders = make(map[string]string), make(map[string]struct{})
	}
	switch {
	case !r.Held:
		delete(m.reports, r.Key)
		delete(m.orders, r.Key)
	case key.Kind == keys.Order:
		m.orders[r.Key] = struct{}{}
	case key.IsReport():
		m.reports[r.Key] = r.Owner
	}
}

// HasOrders reports whether any order is pending.
func (t *Table) HasOrders() bool { return len(t.messages.orders) > 0 }

// Orders returns the pending orders of operators.
func (t *Table) Orders() (orders []keys.Instruction) {
	for key := range t.messages.orders {
		if order, ok := keys.Split(key).Instruction(); ok {
			orders = append(orders, order)
		}
	}
	slices.SortFunc(orders, func(a, b keys.Instruction) int { return cmp.Compare(a.ID, b.ID) })
	return orders
}

// A Problem is a [load.Problem] of one or more replicas.
type Problem struct {
	Kind     load.Kind
	Tenant   string
	Replicas []string
	Since    time.Time
	Cause    string // at the replica that has had the problem longest
}

// Describe returns the problem as a phrase.
func (p Problem) Describe() string {
	if isDiskFailure(p.Kind, p.Cause) {
		return "a replica's disk has failed"
	}
	return p.Kind.Describe()
}

// isDiskFailure separates a replica's own disk from the shared store. Both raise the same alert.
func isDiskFailure(kind load.Kind, cause string) bool {
	return kind == load.Store && strings.HasPrefix(cause, disk.ErrFailed.Error())
}

// addReports adds what the running replicas have published, and what no single replica sees.
func (t *Table) addReports(s *Status) {
	reports := make(map[string][]load.Report)
	for key, owner := range t.messages.reports {
		if report, ok := load.Parse(strings.TrimPrefix(key, t.Reports(owner))); ok && t.peers[owner].Runs() {
			reports[owner] = append(reports[owner], report)
		}
	}
	type sighting struct {
		load.Problem
		replica string
	}
	var seen []sighting
	for i := range s.Replicas {
		r := &s.Replicas[i]
		slices.SortFunc(reports[r.Owner], func(a, b load.Report) int { return cmp.Compare(a.Seq, b.Seq) })
		for _, report := range reports[r.Owner] {
			switch {
			case report.Series != nil:
				r.Series = report.Series
			case report.Busiest != nil:
				r.Busiest = report.Busiest
			case report.Problem != nil:
				seen = append(seen, sighting{*report.Problem, r.Replica})
			case report.Delayed != nil:
				p := report.Delayed
				s.DelayedMoves = append(s.DelayedMoves, DelayedMove{p.Tenant, r.Replica, time.Unix(p.Since, 0), p.Cause})
			}
		}
	}
	slices.SortFunc(s.DelayedMoves, func(a, b DelayedMove) int {
		return cmp.Or(cmp.Compare(a.From, b.From), a.Since.Compare(b.Since), cmp.Compare(a.Tenant, b.Tenant))
	})
	if cause := t.whyNoTarget(); cause != "" {
		seen = append(seen, sighting{Problem: load.Problem{Kind: load.Placement, Cause: cause}})
	}
	slices.SortFunc(seen, func(a, b sighting) int {
		return cmp.Or(load.ByUrgency(a.Problem, b.Problem), cmp.Compare(a.replica, b.replica), cmp.Compare(a.Cause, b.Cause))
	})
	index := make(map[load.Problem]int)
	for _, one := range seen {
		about := load.Problem{Kind: one.Kind, Tenant: one.Tenant}
		if one.Kind == load.Link || one.Kind == load.Clock {
			about.Cause = one.Cause // it differs between replicas
		}
		if isDiskFailure(one.Kind, one.Cause) {
			about.Cause = disk.ErrFailed.Error()
		}
		if _, ok := index[about]; !ok {
			index[about] = len(s.Problems)
			s.Problems = append(s.Problems, Problem{Kind: one.Kind, Tenant: one.Tenant, Cause: one.Cause})
		}
		if p := &s.Problems[index[about]]; one.replica != "" && !slices.Contains(p.Replicas, one.replica) {
			p.Since, p.Replicas = cmp.Or(p.Since, time.Unix(one.Since, 0)), append(p.Replicas, one.replica)
			slices.Sort(p.Replicas)
		}
	}
}

// WithLongRequests returns a function that reports whether a tenant has recently run a long request or job.
func (t *Table) WithLongRequests() func(tenant string) bool {
	digests := make(map[uint32]bool)
	for key, owner := range t.messages.reports {
		if !strings.Contains(key, `{"long":`) || !t.peers[owner].Runs() { // the caller holds the lock that requests need
			continue
		}
		report, _ := load.Parse(strings.TrimPrefix(key, t.Reports(owner)))
		for _, digest := range report.Long {
			digests[digest] = true
		}
	}
	return func(tenant string) bool { return len(digests) > 0 && digests[load.Digest(tenant)] }
}

// PublishedCause returns why the tenant may be unserved, as far as the keys say.
func (t *Table) PublishedCause(tenant string) string {
	for key, owner := range t.messages.reports {
		if !strings.Contains(key, tenant) { // the caller may hold the lock that requests need
			continue
		}
		if report, _ := load.Parse(strings.TrimPrefix(key, t.Reports(owner))); report.Problem != nil && report.Problem.Tenant == tenant {
			return report.Problem.Cause
		}
	}
	return t.whyNoTarget()
}

// whyNoTarget returns why no running replica may be given tenants. It returns "" if one
// may, or if all are leaving, which is a shutdown.
func (t *Table) whyNoTarget() string {
	var excluded []string
	for _, p := range t.Running() {
		switch {
		case t.Takes(p):
			return ""
		case !p.Leaving:
			excluded = append(excluded, p.Replica+" is "+cmp.Or(string(t.Vacates(p)), "in the wrong mode"))
		}
	}
	if len(excluded) > 5 {
		excluded = append(excluded[:5], fmt.Sprintf("and %d more", len(excluded)-5))
	}
	return strings.Join(excluded, ", ")
}

// Attention summarizes what needs an operator, or returns "" for a healthy fleet.
func (s Status) Attention() string {
	var found []string
	running := slices.ContainsFunc(s.Replicas, func(r Replica) bool { return !r.Dead })
	if !running {
		found = append(found, "no replica is running")
	}
	failing := make(map[string]bool)
	more := ""
	for _, p := range s.Problems {
		switch {
		case p.Tenant != "":
			failing[p.Tenant] = true
		case p.Kind == load.Store || p.Kind == load.Placement:
			found = append(found, p.Describe())
		case p.Kind == load.Link || p.Kind == load.Clock:
			if !slices.Contains(found, p.Kind.Describe()) { // several replicas can report it
				found = append(found, p.Kind.Describe())
			}
		default:
			more = "more than "
		}
	}
	if len(failing) > 0 {
		found = append(found, fmt.Sprintf("%s%d failing", more, len(failing)))
	}
	if len(s.Unserved) > 0 {
		found = append(found, fmt.Sprintf("%d unserved", len(s.Unserved)))
	}
	if len(s.Quarantined) > 0 {
		found = append(found, fmt.Sprintf("%d quarantined", len(s.Quarantined)))
	}
	for _, r := range s.Replicas {
		if problem := r.Problem(); problem != "" && running && len(found) < 5 {
			found = append(found, r.Replica+" is "+problem)
		}
	}
	return strings.Join(found, ", ")
}

// Problem returns what is wrong with the replica, or "".
func (r Replica) Problem() string {
	switch {
	case r.Dead:
		return "dead"
	case r.Unreachable:
		return "unreachable"
	case r.WrongMode:
		return "not in on-demand mode"
	case r.Full:
		return "full"
	case r.Fails:
		return "failing in Run"
	}
	return ""
}

// Series returns the load of all replicas together, with [load.Samples] samples.
func (s Status) Series() load.Series {
	total := make(load.Series, load.Samples)
	for _, r := range s.Replicas {
		recent := total[load.Samples-len(r.Series):]
		for i, sample := range r.Series {
			recent[i] = load.Sum(recent[i], sample)
		}
	}
	return total
}

// A Busy is a tenant's load on one replica.
type Busy struct {
	load.Tenant
	Replica string
}

// Busiest returns the ten busiest tenants of the last minute.
func (s Status) Busiest() (busiest []Busy) {
	for _, r := range s.Replicas {
		for _, t := range r.Busiest {
			busiest = append(busiest, Busy{t, r.Replica})
		}
	}
	slices.SortStableFunc(busiest, func(a, b Busy) int { return load.ByWork(a.Tenant, b.Tenant) })
	return busiest[:min(len(busiest), 10)]
}
