package check

import (
	"fmt"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// Served is the checker of package fleet, as its service sees it. T1: while one
// replica has a tenant open, and its lease has not run out, no other opens it. T2:
// no request is under way any more when its tenant is closed. T3: within
// a bound after the last heal every tenant is served again: a write to it is
// acknowledged. T4: from then on the fleet is at rest: no tenant moves twice. T5: a tenant is
// released to another replica for the acquire by which that one waits for it.
// T6: an unreachable replica gives up its tenants in time. T4 does not apply to on-demand
// tenants. It can't see what else moves in vain while faults go on.
var Served = Checker{
	Name:  "served",
	Sees:  "a tenant that is open twice, is not served after healing, keeps moving, stays on an unreachable replica or is handed to the wrong successor",
	Blind: "needless moves and downtime during faults",
	Needs: history.TellsTenants,
	check: checkServed,
}

// An opening is one tenure in which a replica had a tenant open.
type opening struct {
	opened, closing, closed *history.Event // nil if it did not come to that
	*Tenure
}

func checkServed(h *history.History, f *Finding) {
	openings := openingsOf(h)
	healed, phased := h.PhaseStart(history.PhaseLiveness)
	bound := h.Terms.Available
	if phased {
		bound += stalled(h, healed, h.Last())
	}
	ops := h.ByKey()
	for _, key := range keysOf(openings) {
		list := openings[key]
		f.releasedInVain(key, ops[key])
		f.Looked += len(list)
		var before *opening
		for _, o := range list {
			f.servedWhileClosing(o)
			f.evicted(h, o)
			if !h.Terms.Timed || o.pausedPastItsFence(h) {
				continue
			}
			if before != nil {
				f.openTwice(before, o)
			}
			before = o
		}
		if phased && h.Terms.Available > 0 {
			f.servedAgain(h, key, list, healed, bound)
			if !h.Terms.Tell(history.TellsDemand) {
				f.atRest(key, list, healed+bound)
			}
		}
	}
}

// openingsOf returns the openings of each tenant, in their order.
func openingsOf(h *history.History) map[string][]*opening {
	tenures := make(map[tenureID]*Tenure)
	for _, list := range Tenures(h) {
		for _, t := range list {
			tenures[tenureID{t.Key, t.Owner, t.Epoch}] = t
		}
	}
	all, byKey := make(map[tenureID]*opening), make(map[string][]*opening)
	for i := range h.Events {
		e := &h.Events[i]
		if e.Kind != history.Serve {
			continue
		}
		id := tenureID{e.Key, e.Owner, e.Epoch}
		o := all[id]
		if o == nil && tenures[id] != nil {
			o = &opening{Tenure: tenures[id]}
			all[id] = o
			byKey[e.Key] = append(byKey[e.Key], o)
		}
		switch {
		case o == nil:
		case e.F == history.Opened:
			o.opened = e
		case e.F == history.Closing:
			o.closing = e
		default:
			o.closed = e
		}
	}
	return byKey
}

// closedTenures returns those whose tenant was closed, and which their owner doesn't keep.
func closedTenures(h *history.History) map[tenureID]bool {
	closed := make(map[tenureID]bool)
	for i := range h.Events {
		if e := &h.Events[i]; e.Kind == history.Serve && e.F == history.Closed {
			closed[tenureID{e.Key, e.Owner, e.Epoch}] = true
		}
	}
	return closed
}

// pausedPastItsFence reports whether the lease ran out in a pause before the opening was
// recorded. No gate check can prevent such an Open, and the tenant then serves nothing.
func (o *opening) pausedPastItsFence(h *history.History) bool {
	var fence time.Duration
	for _, hold := range o.Holds {
		if hold.T <= o.opened.T {
			fence = max(fence, hold.Fence)
		}
	}
	return fence <= o.opened.T && slices.ContainsFunc(h.Faults, func(s history.Span) bool {
		return pauses[s.Event.F] && slices.Contains(s.Event.Targets, o.opened.Client) && s.From < fence && fence <= s.To
	})
}

// openTwice is T1. Whoever gave its lease up early has to have closed the tenant
// before; one whose lease ran out can't have had the time.
func (f *Finding) openTwice(before, next *opening) {
	var fence time.Duration
	for _, hold := range before.Holds {
		fence = max(fence, hold.Fence)
	}
	from := next.opened.T
	if before.Owner == next.Owner || from >= fence || before.closed != nil && before.closed.T <= from {
		return
	}
	f.violate(Violation{
		Rule: "T1", Claim: ClaimA, Key: next.Key, From: from, To: fence,
		Sentence: fmt.Sprintf("%s opened %s at %s, which %s had open since %s and had not closed, with a lease up to %s",
			next.Owner, next.Key, at(from), before.Owner, at(before.opened.T), at(fence)),
	}, next.opened, before.opened)
}

// servedWhileClosing is T2.
func (f *Finding) servedWhileClosing(o *opening) {
	for _, gate := range o.Gates {
		if o.closing != nil && gate.T > o.closing.T {
			f.violate(Violation{
				Rule: "T2", Claim: ClaimA, Key: o.Key,
				Sentence: fmt.Sprintf("%s served a request for %s at %s, which it was closing since %s", o.Owner, o.Key, at(gate.T), at(o.closing.T)),
			}, gate, o.closing)
			return
		}
	}
}

// servedAgain is T3.
func (f *Finding) servedAgain(h *history.History, key string, list []*opening, healed, bound time.Duration) {
	var last *history.Event
	for _, o := range list {
		for _, ack := range o.Acks {
			if ack.T >= healed && ack.T <= healed+bound {
				return
			}
			last = ack
		}
	}
	if h.Last() < healed+bound {
		f.unknown("the run ended at %s, before the deadline for %s at %s", at(h.Last()), key, at(healed+bound))
		return
	}
	f.violate(Violation{
		Rule: "T3", Claim: ClaimL, Key: key, From: healed, To: healed + bound,
		Sentence: fmt.Sprintf("all faults were healed at %s, but no replica served %s by %s", at(healed), key, at(healed+bound)),
	}, last)
}

// atRest is T4.
func (f *Finding) atRest(key string, list []*opening, since time.Duration) {
	var moved []*history.Event
	for _, o := range list {
		if o.opened.T > since {
			moved = append(moved, o.opened)
		}
	}
	if len(moved) > 1 {
		f.violate(Violation{
			Rule: "T4", Claim: ClaimL, Key: key, From: since, To: moved[len(moved)-1].T,
			Sentence: fmt.Sprintf("the fleet should have been stable since %s, but %s was opened %d times", at(since), key, len(moved)),
		}, moved...)
	}
}

// releasedInVain is T5. A successor that asks under no id at all may have died.
func (f *Finding) releasedInVain(key string, ops []*history.Op) {
	for _, release := range ops {
		next := release.Invoke.Next
		if release.Invoke.F != history.Release || next == "" || next == release.Invoke.Owner {
			continue
		}
		var waits *history.Op
		for _, op := range ops {
			if op.Invoke.F != history.Acquire || op.Invoke.Owner != next {
				continue
			}
			if op.Invoke.Req == release.Invoke.Req {
				waits = nil
				break
			}
			if op.Call < release.Call && op.Answered() > release.Call {
				waits = op
			}
		}
		if waits != nil {
			f.violate(Violation{
				Rule: "T5", Claim: ClaimL, Key: key,
				Sentence: fmt.Sprintf("%s released %s at %s to the acquire %q of %s, which waited for it by %q",
					release.Invoke.Owner, key, at(release.Call), release.Invoke.Req, next, waits.Invoke.Req),
			}, release.Invoke, waits.Invoke)
		}
	}
}

// evicted is T6.
func (f *Finding) evicted(h *history.History, o *opening) {
	if h.Terms.Eviction == 0 {
		return
	}
	for _, s := range h.Faults {
		if s.Event.F != "unreachable" {
			continue
		}
		deadline := s.From + h.Terms.Eviction + stalled(h, s.From, s.To)
		i := slices.IndexFunc(o.Acks, func(ack *history.Event) bool {
			return ack.T > deadline && ack.T < s.To && slices.Contains(s.Event.Targets, ack.Client)
		})
		if i >= 0 {
			f.violate(Violation{
				Rule: "T6", Claim: ClaimL, Key: o.Key, From: deadline, To: o.Acks[i].T,
				Sentence: fmt.Sprintf("%s was unreachable from %s and still served %s at %s; the limit is %v",
					o.Owner, at(s.From), o.Key, at(o.Acks[i].T), h.Terms.Eviction),
			}, o.Acks[i], s.Event)
		}
	}
}
