package state

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/placement"
)

// A Peer is an owner as a table knows it: one incarnation of a replica. It may
// be none that runs any more.
type Peer struct {
	Owner string
	Member
	Hash                uint64 // of Owner, for placement
	MaxOpen             int    // 0 unless it runs in on-demand mode
	Full                bool   // it has MaxOpen tenants and can close none
	Backlog             bool   // its tenants wait for their turn to open
	store               string // the value of AttrStore
	clock               string // the value of AttrClock
	evictions, refusals uint64
	Attrs               url.Values                  // the parameters of its member key
	keys                map[string]tenure.EventKind // those that say it runs, and what was last heard of each; empty if it runs no more
	overdue             bool                        // it has missed the renewals of all of them: it may be dead
	expired             bool                        // it is, or so long cut off that others may have its tenants
	since               time.Time                   // when it was first seen
	Tenants             []*Tenant                   // that it holds
	gone                context.Context             // ends when others may have its tenants, unless it has handed them over
	markGone            context.CancelFunc
	unused              bool // Prune is about to drop it
}

// Runs reports whether the peer is there, as far as is known.
func (p *Peer) Runs() bool { return p != nil && len(p.keys) > 0 && !p.overdue }

// Overdue reports whether the peer has missed its renewals, and its leases have not expired yet.
func (p *Peer) Overdue() bool { return p != nil && len(p.keys) > 0 && p.overdue && !p.expired }

// AttrJoined is the member key parameter with the Unix time of Join, in milliseconds and base 36.
// A table's own times would not do, because a new planner sees all members appear together.
const AttrJoined = "j"

// Joined returns the value of AttrJoined, or 0 if the member has none.
func (p *Peer) Joined() uint64 {
	joined, _ := strconv.ParseUint(p.Attrs.Get(AttrJoined), 36, 64)
	return joined
}

// AttrProtocol is the member key parameter that holds Protocol. Version 1 lacks it.
const AttrProtocol = "v"

// AttrPlaced is the member key parameter of a replica that, as the planner, has
// placed a whole list.
const AttrPlaced = "placed"

// Protocol is the version of the fleet protocol.
const Protocol = "5"

// Legacy reports whether a member speaks version 1 of the protocol.
func (p *Peer) Legacy() bool { return !p.Attrs.Has(AttrProtocol) }

// Deletes reports whether a member speaks version 3, in which it creates and deletes tenants
// for other replicas and for operators.
func (p *Peer) Deletes() bool { return p.speaks(3) }

func (p *Peer) speaks(least int) bool {
	version, _ := strconv.Atoi(p.Attrs.Get(AttrProtocol)) // 0 if absent
	return version >= least
}

// AllAwaitMoves reports whether every running member speaks version 5, in which the requests that
// it forwards wait for the whole of a move.
func (t *Table) AllAwaitMoves() bool { return len(t.impatient) == 0 }

func (p *Peer) markBack() { p.gone, p.markGone = context.WithCancel(context.Background()) }

// holds notes that the peer has a tenant from now on, and holdsNoMore that it hasn't.
func (p *Peer) holds(t *Tenant) {
	t.Owner, t.place = p, len(p.Tenants)
	p.Tenants = append(p.Tenants, t)
}

func (p *Peer) holdsNoMore(t *Tenant) {
	end := len(p.Tenants) - 1
	last := p.Tenants[end]
	p.Tenants[t.place], last.place = last, t.place
	p.Tenants[end] = nil
	t.Owner, p.Tenants = nil, p.Tenants[:end]
}

// Gone returns a context that is cancelled when other replicas may take the
// peer's tenants. The peer must be running.
func (p *Peer) Gone() context.Context {
	if p.gone.Err() != nil { // it returned between two listings
		p.markBack()
	}
	return p.gone
}

// MarkLeaving records that a replica drains, before its member key says so.
func (t *Table) MarkLeaving(owner string) { t.Peer(owner).Leaving = true }

// Peer returns what is known of an owner, which may be nothing yet.
func (t *Table) Peer(owner string) *Peer {
	if t.latest != nil && t.latest.Owner == owner {
		return t.latest
	}
	p := t.peers[owner]
	if p == nil {
		replica, _, _ := strings.Cut(owner, "/")
		p = &Peer{Owner: owner, Hash: placement.Hash(owner), Member: Member{Replica: replica}, keys: make(map[string]tenure.EventKind)}
		p.markBack()
		t.peers[owner] = p
	}
	t.latest, p.unused = p, false
	return p
}

// putMember takes in what a replica says of itself. While it changes that, it
// holds two keys for a moment.
func (t *Table) putMember(rest string, r tenure.Record, now time.Time) {
	owner, query, _ := strings.Cut(rest, "?")
	said, err := url.ParseQuery(query)
	if err != nil || owner != r.Owner {
		return // none of ours
	}
	p := t.Peer(owner)
	ran := p.Runs()
	t.announced, t.given = now, now
	if r.Held {
		m := Member{Replica: p.Replica, Addr: said.Get("addr"), Version: said.Get("version"), Leaving: said.Has("leaving")}
		p.keys[r.Key] = tenure.EventRenewed // else the watch says so again
		m.Leaving = m.Leaving || p.Leaving
		p.Member, p.Attrs = m, said
		t.placed = t.placed || said.Has(AttrPlaced)
		p.MaxOpen, _ = strconv.Atoi(said.Get(AttrDemand)) // 0 if absent
	} else {
		delete(p.keys, r.Key)
		for key := range p.keys { // a listing may have shown the newer key first
			_, query, _ := strings.Cut(key, "?")
			p.Attrs, _ = url.ParseQuery(query) // it was parsed before
		}
	}
	p.store = p.Attrs.Get(AttrStore)
	p.clock = p.Attrs.Get(AttrClock)
	t.memberChanged(p, ran, now)
}

func (t *Table) isMember(key string) bool { return strings.HasPrefix(key, t.Members()) }

// NoteExpiry takes in what a node says of a member's key that did not change.
func (t *Table) NoteExpiry(e tenure.Event, now time.Time) {
	owner, _, _ := strings.Cut(strings.TrimPrefix(e.Record.Key, t.Members()), "?")
	p := t.Peer(owner)
	ran := p.Runs()
	if _, stands := p.keys[e.Record.Key]; stands {
		p.keys[e.Record.Key] = e.Kind
	}
	t.memberChanged(p, ran, now)
}

// memberChanged notes that a member has changed, and finds out which tenants have lost
// their owner or got it back.
func (t *Table) memberChanged(p *Peer, ran bool, now time.Time) {
	t.MembersChanged = now
	t.Revision++
	if len(p.keys) > 0 {
		p.overdue, p.expired = true, true
	}
	for _, heard := range p.keys {
		p.overdue = p.overdue && heard != tenure.EventRenewed
		p.expired = p.expired && heard == tenure.EventExpired
	}
	t.reviewReach(now)
	runs := p.Runs()
	t.impatient = holders(t.impatient, p, runs && !p.speaks(5))
	if p.expired || len(p.keys) == 0 && !p.Leaving { // who has left has given its answers, which may be on their way
		if p.gone.Err() == nil && !p.Leaving && !p.since.IsZero() {
			t.Crashed(p.Replica, now)
		}
		p.markGone()
	} else if p.gone.Err() != nil { // it was only cut off
		p.markBack()
	}
	if runs == ran {
		return
	}
	if runs && p.since.IsZero() {
		p.since = now
	}
	for _, n := range p.Tenants {
		t.updateOrphan(n, now)
	}
}

// Peers iterates over all peers, running or not.
func (t *Table) Peers() iter.Seq[*Peer] { return maps.Values(t.peers) }

// Running returns the members that run, in the order of their owners.
func (t *Table) Running() []*Peer {
	var list []*Peer
	for _, p := range t.peers {
		if p.Runs() {
			list = append(list, p)
		}
	}
	slices.SortFunc(list, func(a, b *Peer) int { return cmp.Compare(a.Owner, b.Owner) })
	return list
}

// Takes reports whether a replica may be given tenants.
func (t *Table) Takes(p *Peer) bool {
	_, cordoned := t.cordons[p.Replica]
	return p.Runs() && !p.Leaving && !cordoned && !t.WrongMode(p) && !t.unreachable[p.Owner] && !t.lacksStore(p) && !t.hasWrongClock(p)
}

// Vacates says why a replica's tenants have to go elsewhere, "" if they may stay.
func (t *Table) Vacates(p *Peer) placement.Reason {
	_, cordoned := t.cordons[p.Replica]
	switch {
	case t.lacksStore(p): // first, because its requests get no time to finish
		return placement.NoStore
	case p.Leaving:
		return placement.Leaving
	case cordoned:
		return placement.Cordoned
	case t.unreachable[p.Owner]:
		return placement.Unreachable
	case t.hasWrongClock(p):
		return placement.WrongClock
	}
	return ""
}

// crashes are how often a replica has gone without a word, and when last.
type crashes struct {
	count int
	last  time.Time
}

// forgiven is how long after its last crash a replica's crashes are forgotten.
const forgiven = time.Hour

// Crashed notes that a replica has gone without a word.
func (t *Table) Crashed(replica string, now time.Time) {
	c := t.crashes[replica]
	if now.Sub(c.last) > forgiven {
		c.count = 0
	}
	t.crashes[replica] = crashes{count: c.count + 1, last: now}
}

// Trusts reports whether a replica may be given tenants that somebody serves: not
// soon after it has crashed, and each time it has to wait twice as long.
func (t *Table) Trusts(p *Peer, now time.Time, pause time.Duration) bool {
	c := t.crashes[p.Replica]
	return t.Takes(p) && (c.count == 0 || now.Sub(c.last) >= min(pause<<min(c.count-1, 10), forgiven/2))
}

// AnyTakes reports whether any replica accepts tenants, or will as soon as it has a free slot.
func (t *Table) AnyTakes() bool {
	for _, p := range t.peers {
		if t.Takes(p) {
			return true
		}
	}
	return false
}

// AnyTarget reports whether a replica other than owner and the barred ones
// accepts tenants.
func (t *Table) AnyTarget(owner string, barred ...*Peer) bool {
	for _, p := range t.peers {
		if p.Owner != owner && t.Takes(p) && !p.Full && !slices.Contains(barred, p) {
			return true
		}
	}
	return false
}
