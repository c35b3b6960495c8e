package state

import (
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/placement"
)

// A Table is a fleet as its keys say, by the watch. It is not safe for
// concurrent use.
type Table struct {
	Keys
	// Revision rises with each change that makes a plan outdated. Completed moves do not.
	Revision       uint64
	placed         bool // a planner has placed its first list
	weights        publishedWeights
	OnDemand       bool             // only requests open tenants
	Marked         bool             // the on-demand mark exists
	peers          map[string]*Peer // by owner
	latest         *Peer            // that was asked for: most changes that come together are of one
	tenants        register
	cordons        map[string]uint64 // epoch by replica
	planner        *Peer
	impatient      []*Peer              // see AllAwaitMoves
	orphans        map[*Tenant]struct{} // that nobody who runs holds, and are not retired
	MembersChanged time.Time            // when a member came, went or changed last, or missed renewals
	announced      time.Time            // when one last said that it runs, or that it doesn't
	given          time.Time            // when a tenant that was free last went to somebody
	crashes        map[string]crashes   // by replica
	openings       ownerByKey
	opened         ownerByKey
	trials         trialsByTenant
	probations     trialsByTenant
	cohorts        map[cohort]int // sizes
	messages       messages
	reports        map[report]struct{}
	unreachable    map[string]bool     // by owner
	failingHints   map[string][]string // keys by tenant
}

// NewTable returns the empty table of the named fleet.
func NewTable(name string) *Table {
	return &Table{
		Keys: Keys(name), weights: make(publishedWeights), peers: make(map[string]*Peer), cordons: make(map[string]uint64),
		orphans: make(map[*Tenant]struct{}), crashes: make(map[string]crashes),
		openings: make(ownerByKey), opened: make(ownerByKey), trials: make(trialsByTenant), probations: make(trialsByTenant),
		cohorts: make(map[cohort]int), reports: make(map[report]struct{}), failingHints: make(map[string][]string),
	}
}

// Replace makes the table equal to a freshly listed one, keeping what no record
// states. Peers and tenants obtained earlier are no longer updated.
func (t *Table) Replace(listed *Table) {
	listed.follow(t)
	*t = *listed
}

// follow takes over from an older table what no record says.
func (t *Table) follow(old *Table) {
	t.MembersChanged, t.crashes = old.MembersChanged, old.crashes
	t.Revision, t.placed = old.Revision+1, t.placed || old.placed
	if !old.announced.IsZero() { // else those who were there first may have come just now
		t.announced, t.given = old.announced, old.given
	} else if t.servesAny() {
		// This fleet runs, and its planner has seen who had the tenants that nobody serves now:
		// they aren't left to it.
		for n := range t.orphans {
			if n.last.since.IsZero() {
				n.last.since = t.announced
			}
		}
	}
	for owner, before := range old.peers {
		p := t.peers[owner]
		if p == nil || len(p.keys) == 0 {
			before.markGone() // it went while nobody looked
		}
		if p == nil {
			continue
		}
		if !before.since.IsZero() {
			p.since = before.since
		}
		if len(p.keys) == 0 || before.gone.Err() == nil { // else it is back
			p.gone, p.markGone = before.gone, before.markGone
		}
	}
	for n := range t.tenants.all() {
		if before := old.tenants.get(n.Name); before != nil && before.Epoch == n.Epoch {
			n.Since = before.Since
			if before.unrest != &calm {
				u := n.disturb()
				u.Over = before.Over
				if !before.Served() {
					u.Lost = before.Lost
				}
			}
		}
	}
	for n := range old.tenants.all() {
		// The planner may have listed it, and a recovered cluster can lack its record.
		if n.Epoch == 0 || !t.OnDemand {
			t.Tenant(n.Name)
		}
	}
}

func (t *Table) servesAny() bool {
	for n := range t.tenants.all() {
		if n.Served() {
			return true
		}
	}
	return false
}

// Tenant returns what is known of a tenant; it is there from then on.
func (t *Table) Tenant(name string) *Tenant { return t.tenants.add(name) }

// Lookup returns a tenant, or nil if the table has no entry for it.
func (t *Table) Lookup(name string) *Tenant { return t.tenants.get(name) }

// All iterates over the table's tenants.
func (t *Table) All() iter.Seq[*Tenant] { return t.tenants.all() }

// Complete reports whether a tenant that the table lacks is really not listed,
// and not merely waiting for its first placement.
func (t *Table) Complete() bool { return t.placed || t.planner.Runs() && t.planner.Legacy() }

// Len returns the number of tenant entries.
func (t *Table) Len() int { return len(t.tenants.list) }

// List takes in a record as a node lists it, which may have seen for how long nobody has
// had a tenant.
func (t *Table) List(v tenure.View, now time.Time) {
	t.PutHint(v.Record.Key, true) // held or not, because a restore frees every key
	n := t.Put(v.Record, now)
	if n == nil || v.FreeFor == 0 || len(n.Barred) > 0 && !n.Lost.IsZero() {
		return // who could not open it has not served it: what is known of before counts
	}
	if _, lost := t.orphans[n]; lost {
		n.disturb().Lost = time.Now().Add(-v.FreeFor)
	}
}

// Put takes in a record as it stands. It returns the tenant that it is about,
// if it is about one.
func (t *Table) Put(r tenure.Record, now time.Time) *Tenant {
	key := keys.Split(r.Key)
	kind, rest := key.Kind, key.Rest
	switch kind {
	case keys.Cordon, keys.Retired, keys.Bar, keys.Listed, keys.Full, keys.Backlog:
		t.Revision++
	}
	switch kind {
	case keys.Tenant:
		return t.putTenant(rest, r, now)
	case keys.Membership:
		t.putMember(rest, r, now)
	case keys.Planner:
		t.planner = nil
		if r.Held {
			t.planner = t.Peer(r.Owner)
		}
	case keys.OnDemand: // held or not, because a restore frees every key
		t.Marked = true
		t.SetOnDemand()
	case keys.Full:
		t.Peer(r.Owner).Full = r.Held
	case keys.Backlog:
		t.Peer(r.Owner).Backlog = r.Held
	case keys.Weight, keys.Mean:
		t.weights.put(kind, rest, r, now)
	case keys.Opening:
		t.openings.put(rest, r)
	case keys.Opened:
		t.opened.put(rest, r)
	case keys.Probation:
		return t.putProbation(rest, r)
	case keys.Trial:
		return t.putTrial(rest, r)
	case keys.Unreachable:
		t.putReport(rest, r, now)
	case keys.Counts:
		t.putCounts(rest, r)
		t.putMessage(key, r)
	case keys.Order:
		t.putMessage(key, r)
	case keys.Cordon:
		note(t.cordons, rest, r)
		t.MembersChanged = now
		t.reviewReach(now)
	case keys.Retired:
		n := t.Tenant(rest)
		n.disturb().Retired = r.Held && !t.OnDemand
		t.updateOrphan(n, now)
		return n
	case keys.Move:
		n := t.Tenant(rest)
		u := n.disturb()
		if r.Held {
			u.Taker, u.Ticket, u.Ready = t.Peer(r.Owner), r.Epoch, now
		} else if r.Epoch >= u.Ticket {
			u.Taker = nil
		}
		return n
	case keys.Plan:
		return t.putPlan(rest, r)
	case keys.Unserved:
		since, name, _ := strings.Cut(rest, "/")
		if second, err := strconv.ParseInt(since, 10, 64); err == nil {
			u := t.Tenant(name).disturb()
			u.lister = nil
			if r.Held {
				u.Lost, u.lister = time.Unix(second, 0), t.Peer(r.Owner)
			}
		}
	case keys.Bar:
		owner, name := keys.CutOwner(rest)
		n, by := t.Tenant(name), t.Peer(owner)
		u := n.disturb()
		u.Barred = holders(u.Barred, by, r.Held)
		t.updateOrphan(n, now)
		return n
	case keys.Listed:
		owner, name := keys.CutOwner(rest)
		n := t.Tenant(name)
		u := n.disturb()
		u.Listers = holders(u.Listers, t.Peer(owner), r.Held)
		return n
	}
	return nil
}

// holders adds a peer to the holders of a kind of key, or removes it.
func holders(peers []*Peer, by *Peer, held bool) []*Peer {
	peers = slices.DeleteFunc(peers, func(p *Peer) bool { return p == by })
	if held {
		return append(peers, by)
	}
	return peers
}

func note(marks map[string]uint64, name string, r tenure.Record) {
	delete(marks, name)
	if r.Held {
		marks[name] = r.Epoch
	}
}

func (t *Table) putTenant(name string, r tenure.Record, now time.Time) *Tenant {
	n := t.Tenant(name)
	if r.Epoch < n.Epoch {
		return n // of before the listing
	}
	handed := r.Held && n.Served()
	if n.Owner != nil {
		n.Owner.holdsNoMore(n)
	}
	if n.Free() && t.awaitsPlanner(now) {
		t.given = now
	}
	if n.unrest != &calm {
		n.Candidate = nil
		if n.Epoch > 0 { // else it is listed, after its plans
			n.plans = nil // they were made for who had it
		}
		if n.Epoch == 0 || handed {
			n.Lost = time.Time{} // it is lost when that one can't open it
		}
	}
	n.Epoch, n.last, n.Since = r.Epoch, t.Peer(r.Owner), now
	if r.Held {
		n.last.holds(n)
	}
	if r.Held && t.Vacates(n.Owner) != "" || n.Free() && !t.OnDemand {
		t.Revision++
	}
	t.updateOrphan(n, now)
	return n
}

func (t *Table) putPlan(rest string, r tenure.Record) *Tenant {
	owner, rest := keys.CutOwner(rest)
	why, name, ok := strings.Cut(rest, "/")
	if !ok {
		return nil
	}
	n := t.Tenant(name)
	u := n.disturb()
	u.plans = slices.DeleteFunc(u.plans, func(p plannedMove) bool { return p.key == r.Key })
	if r.Held {
		u.plans = append(u.plans, plannedMove{key: r.Key, by: t.Peer(r.Owner), to: t.Peer(owner), why: placement.Reason(why)})
	}
	return n
}
