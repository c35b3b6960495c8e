package state

import (
	"cmp"
	"slices"
	"time"

	"example.com/tenure/internal/fleet/load"
)

// A Status is the internal form of fleet.Status, for packages that must not link
// the holder.
type Status struct {
	Fleet    string
	Tenants  int        // that are to be served
	Replicas []Replica  // that run, or were seen to die and have tenants still
	Moves    []Move     // under way
	Unserved []Unserved // tenants that nobody serves
	Cordons  []string   // replicas that get no tenants, running or not

	// Quarantined lists the tenants that are not opened because they crashed replicas.
	Quarantined []Quarantined
	// OnDemand says that tenants sleep when idle. Tenants then counts the awake ones.
	OnDemand bool

	Problems     []Problem // the most urgent first
	DelayedMoves []DelayedMove

	failingJobs []string // tenants, until Sorted adds them to Problems
}

// RepairReplica is the name under which 'tenure data' holds a tenant. It never joins the fleet, so
// the status lists that tenant as unserved, but no replica as dead.
const RepairReplica = "tenure-data-restore"

// A Quarantined is a tenant that was being opened when replicas crashed.
type Quarantined struct {
	Tenant  string
	Crashes int
	Until   time.Time // the next attempt to open it
}

// A Replica is one of a [Status].
type Replica struct {
	Member
	Owner    string // of its leases
	Tenants  int
	Plans    bool
	Cordoned bool
	Dead     bool // it has not renewed its leases

	Unreachable bool // its peers cannot connect to it
	WrongMode   bool // it runs without OnDemand in an on-demand fleet
	Fails       bool // its Run has recently failed for most of its tenants

	// The remaining fields are set in on-demand fleets only. The counts start
	// with the replica and are up to 10 s old.
	MaxOpen   int
	Full      bool   // it has MaxOpen busy tenants
	Evictions uint64 // tenants closed to free a slot
	Refusals  uint64 // requests that got ErrFull

	Reports bool // it publishes its load and its problems, and follows orders
	Series  load.Series
	Busiest []load.Tenant
}

// A Move is a tenant on its way from one replica to another.
type Move struct {
	Tenant string
	From   string
	To     string
	Why    string
}

// A DelayedMove is a move that has waited for over a minute.
type DelayedMove struct {
	Tenant string
	From   string
	Since  time.Time
	Cause  string
}

// An Unserved is a tenant that nobody serves.
type Unserved struct {
	Tenant string
	Last   string // replica that had it, "" if none ever had
	// Since is when that began, at the latest: a node doesn't know for how long a key was free
	// before its own start, and of more than 1000 tenants that replicas can't open only when
	// each was tried last. It is zero while nothing is known, for some seconds.
	Since  time.Time
	Barred []string // replicas that can't open it
}

// Status summarizes the table.
func (t *Table) Status() Status { return t.Unsorted().Sorted() }

// Overview is Status without the count of tenants, the moves and the unserved tenants. Its
// cost does not depend on the number of tenants.
func (t *Table) Overview() Status {
	s := Status{Fleet: string(t.Keys), OnDemand: t.OnDemand, Replicas: []Replica{}, Moves: []Move{}, Unserved: []Unserved{}, Cordons: []string{}}
	for _, p := range t.peers {
		if !p.Runs() && (len(p.Tenants) == 0 || p.Replica == RepairReplica) {
			continue
		}
		_, cordoned := t.cordons[p.Replica]
		s.Replicas = append(s.Replicas, Replica{
			Member: p.Member, Owner: p.Owner, Tenants: len(p.Tenants), Plans: p == t.planner, Cordoned: cordoned, Dead: !p.Runs(),
			Unreachable: t.unreachable[p.Owner], WrongMode: p.Runs() && t.WrongMode(p), MaxOpen: p.MaxOpen, Full: p.Full, Evictions: p.evictions, Refusals: p.refusals,
			Reports: p.Attrs.Has(AttrReports), Fails: p.Fails(),
		})
	}
	for replica := range t.cordons {
		s.Cordons = append(s.Cordons, replica)
	}
	s.Quarantined = t.Quarantined(time.Now())
	t.addReports(&s)
	slices.Sort(s.Cordons)
	slices.SortFunc(s.Replicas, func(a, b Replica) int {
		return cmp.Or(cmp.Compare(a.Replica, b.Replica), cmp.Compare(a.Owner, b.Owner))
	})
	return s
}

// Unsorted is Status before [Status.Sorted], which needs no table.
func (t *Table) Unsorted() Status {
	s := t.Overview()
	s.failingJobs = t.tenantsWithFailingJobs()
	for n := range t.tenants.all() {
		if !n.Known() || t.OnDemand && n.asleep() {
			continue
		}
		s.Tenants++
		to, why := n.Proposed()
		switch {
		case !n.Served():
			u := Unserved{Tenant: n.Name, Since: n.Lost, Barred: replicas(n.Barred)}
			if n.last != nil {
				u.Last = n.last.Replica
			}
			s.Unserved = append(s.Unserved, u)
		case to != nil && to != n.Owner:
			s.Moves = append(s.Moves, Move{Tenant: n.Name, From: n.Owner.Replica, To: to.Replica, Why: string(why)})
		}
	}
	return s
}

// Sorted sorts the moves and the unserved tenants in place, and completes the problems.
func (s Status) Sorted() Status {
	s.Problems = withFailingJobs(s.Problems, s.failingJobs)
	s.failingJobs = nil
	slices.SortFunc(s.Moves, func(a, b Move) int { return cmp.Compare(a.Tenant, b.Tenant) })
	slices.SortFunc(s.Unserved, func(a, b Unserved) int { return cmp.Compare(a.Tenant, b.Tenant) })
	return s
}

// CountUnserved returns the number of unserved tenants in the status.
func (t *Table) CountUnserved() (count int) {
	for n := range t.tenants.all() {
		if !n.Served() && n.Known() && !(t.OnDemand && n.asleep()) {
			count++
		}
	}
	return count
}

func replicas(peers []*Peer) []string {
	var names []string
	for _, p := range peers {
		if p.Runs() {
			names = append(names, p.Replica)
		}
	}
	slices.Sort(names)
	return names
}
