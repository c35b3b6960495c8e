package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// A Tenure is one uninterrupted ownership as its holder saw it.
type Tenure struct {
	Key   string
	Owner string
	Epoch uint64
	// From is when the holder took the grant, To the last instant up to which
	// it would say, or did say, that it holds the key. A tenure that expired
	// and was resumed counts as held throughout: nobody else may have had the
	// key in between.
	From, To time.Duration
	Holds    []*history.Event // grants taken: the acquire's and the renewals'
	Gates    []*history.Event
	Acks     []*history.Event
	// Stop is the first event from which on the holder must not act: its own
	// word, or that it sent a release or a forget. Nil if there was none.
	Stop *history.Event
	// Lost is the first answer that told the holder that the tenure is over.
	// Nil if there was none.
	Lost *history.Op
}

// Tenures returns all tenures of which a holder told, by key and by the
// instant at which they began.
func Tenures(h *history.History) map[string][]*Tenure {
	all := make(map[tenureID]*Tenure)
	byKey := make(map[string][]*Tenure)
	for i := range h.Events {
		e := &h.Events[i]
		ends := e.Kind == history.Invoke && e.Epoch != 0 && (e.F == history.Release || e.F == history.Forget)
		switch e.Kind {
		case history.Hold, history.Gate, history.Ack, history.Stop:
		default:
			if !ends {
				continue
			}
		}
		of := tenureID{e.Key, e.Owner, e.Epoch}
		t := all[of]
		switch {
		case t == nil && ends:
			continue // nobody held it, as far as is told
		case t == nil:
			t = &Tenure{Key: e.Key, Owner: e.Owner, Epoch: e.Epoch, From: e.T, To: e.T}
			all[of] = t
			byKey[e.Key] = append(byKey[e.Key], t)
		}
		t.add(e)
	}
	for i := range h.Ops {
		if op := &h.Ops[i]; toldLost(h, op) {
			if t := all[tenureID{op.Invoke.Key, op.Invoke.Owner, op.Invoke.Epoch}]; t != nil && (t.Lost == nil || op.Return < t.Lost.Return) {
				t.Lost = op
			}
		}
	}
	for _, list := range byKey {
		for _, t := range list {
			t.measure()
		}
		slices.SortStableFunc(list, func(a, b *Tenure) int { return cmp.Compare(a.From, b.From) })
	}
	return byKey
}

type tenureID struct {
	key, owner string
	epoch      uint64
}

// toldLost reports whether an answer told a holder that its tenure is over. A
// renewal under another TTL than the run's is not its holder's: somebody else
// was told.
func toldLost(h *history.History, op *history.Op) bool {
	return op.Outcome == history.Fail && op.Complete.Err == history.Lost && op.Invoke.Epoch != 0 &&
		op.Invoke.F == history.Renew && op.Invoke.TTL == h.Terms.TTL
}

func (t *Tenure) add(e *history.Event) {
	switch e.Kind {
	case history.Hold:
		t.Holds = append(t.Holds, e)
	case history.Gate:
		t.Gates = append(t.Gates, e)
	case history.Ack:
		t.Acks = append(t.Acks, e)
	case history.Stop, history.Invoke:
		if t.Stop == nil {
			t.Stop = e
		}
	}
}

// measure sets To: the furthest fence, cut off by the stop, and every pass of
// a gate, which says that the holder did believe to hold.
func (t *Tenure) measure() {
	for _, hold := range t.Holds {
		end := hold.Fence // one that passed before it was taken moves nothing
		if t.Stop != nil {
			end = min(end, t.Stop.T)
		}
		if end > hold.T {
			t.To = max(t.To, end)
		}
	}
	for _, gate := range t.Gates {
		t.To = max(t.To, gate.T)
	}
}

// lastHold returns the newest grant that the holder had taken by the instant,
// nil if none.
func (t *Tenure) lastHold(by time.Duration) *history.Event {
	var last *history.Event
	for _, hold := range t.Holds {
		if hold.T <= by {
			last = hold
		}
	}
	return last
}

// keysOf returns the keys of a map in order, so that findings are told in the
// same order each time.
func keysOf[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// Overlap is the checker of the one promise, as holders see it: for each key,
// held intervals of different owners never overlap on the common clock. A
// holder's interval goes from the instant at which it took the grant to its
// fence, or to its last pass of a gate if that was later, and is cut off where
// it stopped. It knows nothing of the store: it can't see an epoch that was
// not raised, a stale read, a forgotten epoch that fell, a release that was
// answered but not applied, as long as holders' intervals stay apart, and it
// sees a fence that is too late only if somebody else gets the key in time.
var Overlap = Checker{
	Name:  "overlap",
	Sees:  "two owners that hold one key at the same instant",
	Blind: "responses, epochs and data; a late fence with no competing owner",
	Needs: history.TellsGates,
	Timed: true,
	check: checkOverlap,
}

func checkOverlap(h *history.History, f *Finding) {
	slack := 2 * h.Terms.ClockError
	tenures := Tenures(h)
	for _, key := range keysOf(tenures) {
		var furthest *Tenure
		for _, t := range tenures[key] {
			f.Looked++
			if t.To <= t.From {
				continue // its grant was over when it came
			}
			if furthest != nil && furthest.Owner != t.Owner && t.From < furthest.To-slack {
				f.violateOverlap(furthest, t)
			}
			if furthest == nil || t.To > furthest.To {
				furthest = t
			}
		}
	}
}

func (f *Finding) violateOverlap(a, b *Tenure) {
	end := min(a.To, b.To)
	proof := append([]*history.Event{}, a.lastHold(b.From), b.lastHold(b.From))
	for _, gate := range a.Gates {
		if gate.T > b.From {
			proof = append(proof, gate) // the old owner's first look that should have failed
			break
		}
	}
	f.violate(Violation{
		Rule: "S1", Claim: ClaimA, Key: a.Key, From: b.From, To: end,
		Sentence: fmt.Sprintf("%s was held by two owners from %s to %s: by %s, and by %s",
			a.Key, at(b.From), at(end), a.describe(b.From), b.describe(b.From)),
		Amount: fmt.Sprintf("overlap of %v", end-b.From),
	}, proof...)
}

// describe says who held from when to when, by which grant.
func (t *Tenure) describe(by time.Duration) string {
	s := fmt.Sprintf("%s at epoch %d from %s to %s", t.Owner, t.Epoch, at(t.From), at(t.To))
	if hold := t.lastHold(by); hold != nil {
		s += fmt.Sprintf(" (grant of index %d, sent at %s, taken at %s, fence at %s)", hold.Index, at(hold.Sent), at(hold.T), at(hold.Fence))
	}
	return s
}

// Epochs is the checker of the fencing token: of two tenures of a key, one of
// which was granted before the other was asked for, the later has the higher
// epoch, and an epoch never has two owners. It looks at the answers of acquires,
// at the grants that holders took, and at what the owners of a fleet's keys
// answer, as far as that tells the epoch. It can't see overlaps, nor an epoch
// that rose without need, nor the order of what was under way at the same time.
var Epochs = Checker{
	Name:  "epochs",
	Sees:  "an epoch that is used twice, or does not rise with each new owner",
	Blind: "overlaps, data, the order of concurrent operations",
	Needs: history.TellsEpochs,
	check: checkEpochs,
}

// A grantSpan is evidence that an owner had an epoch between two instants.
type grantSpan struct {
	call, done time.Duration
	epoch      uint64
	owner, req string
	event      *history.Event
}

func checkEpochs(h *history.History, f *Finding) {
	spans := grantSpans(h)
	for _, key := range keysOf(spans) {
		f.Looked += len(spans[key])
		f.oneOwner(key, spans[key])
		f.rising(key, spans[key])
	}
}

func grantSpans(h *history.History) map[string][]grantSpan {
	spans := make(map[string][]grantSpan)
	for i := range h.Ops {
		op := &h.Ops[i]
		if op.Invoke.F == history.Acquire && op.Outcome == history.OK {
			spans[op.Invoke.Key] = append(spans[op.Invoke.Key],
				grantSpan{op.Call, op.Return, op.Complete.Epoch, op.Invoke.Owner, op.Invoke.Req, op.Complete})
		}
	}
	for key, ops := range h.ByKey() {
		for _, op := range reignAnswers(ops) {
			spans[key] = append(spans[key], grantSpan{op.Call, op.Return, op.Complete.Epoch, op.Complete.Owner, "", op.Complete})
		}
	}
	for key, list := range Tenures(h) {
		for _, t := range list {
			// Without an instant of sending only a grant that came in time is
			// in order, which needs clocks.
			if len(t.Holds) > 0 && (t.Holds[0].Sent > 0 || h.Terms.Timed) {
				first := t.Holds[0]
				call := first.Sent
				if call == 0 {
					call = first.T
				}
				spans[key] = append(spans[key], grantSpan{call, first.T, t.Epoch, t.Owner, "", first})
			}
		}
	}
	return spans
}

func (f *Finding) oneOwner(key string, spans []grantSpan) {
	first, told := make(map[uint64]grantSpan), make(map[uint64]bool)
	for _, s := range spans {
		if s.owner == "" {
			continue // its answer does not tell
		}
		had, seen := first[s.epoch]
		if seen && had.owner != s.owner && !told[s.epoch] {
			told[s.epoch] = true
			f.violate(Violation{
				Rule: "S2", Claim: ClaimB, Key: key,
				Sentence: fmt.Sprintf("epoch %d of %s had two owners: %s by %s, and %s by %s",
					s.epoch, key, had.owner, at(had.done), s.owner, at(s.done)),
			}, had.event, s.event)
		}
		if !seen {
			first[s.epoch] = s
		}
	}
}

// rising compares each grant with the highest one that was known before it was
// asked for. An owner of before that goes on answering is told once.
func (f *Finding) rising(key string, spans []grantSpan) {
	byCall, byDone := slices.Clone(spans), slices.Clone(spans)
	slices.SortStableFunc(byCall, func(a, b grantSpan) int { return cmp.Compare(a.call, b.call) })
	slices.SortStableFunc(byDone, func(a, b grantSpan) int { return cmp.Compare(a.done, b.done) })
	var highest grantSpan
	told := make(map[uint64]bool)
	next := 0
	for _, s := range byCall {
		for ; next < len(byDone) && byDone[next].done < s.call; next++ {
			if byDone[next].epoch > highest.epoch {
				highest = byDone[next]
			}
		}
		again := s.owner == highest.owner && s.req != "" && highest.req != "" && s.req != highest.req // and no retry
		if !told[s.epoch] && (highest.epoch > s.epoch || highest.epoch == s.epoch && again) {
			told[s.epoch] = true
			f.violate(Violation{
				Rule: "S2", Claim: ClaimB, Key: key,
				Sentence: fmt.Sprintf("the epoch of %s did not rise: %s had epoch %d by %s, and then %s, from %s on, epoch %d",
					key, cmp.Or(highest.owner, "one request"), highest.epoch, at(highest.done), cmp.Or(s.owner, "a later request"), at(s.call), s.epoch),
			}, highest.event, s.event)
		}
	}
}

// rounding is what converting an instant from a clock with another rate may be
// off.
const rounding = time.Microsecond

// heard is how long a holder may take to act on an answer that has arrived,
// unless a fault strikes it.
const heard = 100 * time.Millisecond

// Gates is the checker of each holder by itself: a gate passes only inside its
// own tenure, after the grant was taken, before the fence that DESIGN's rule
// gives for it, and not after the holder stopped or was told that its tenure is
// lost; a write is acknowledged only
// if the same tenure's gate passed before it and again after it. It finds a
// fence that is too late even if nobody ran into it, and a missing second
// gate. It can't see two owners whose gates are each right by themselves, nor
// anything between the second gate and the acknowledgement, where a frozen
// process may stay for any time.
var Gates = Checker{
	Name:  "gates",
	Sees:  "a gate that passes outside its own tenure, and a write acknowledged without both gates",
	Blind: "the store, other owners, data",
	Needs: history.TellsGates,
	check: checkGates,
}

func checkGates(h *history.History, f *Finding) {
	tenures := Tenures(h)
	for _, key := range keysOf(tenures) {
		for _, t := range tenures[key] {
			for _, gate := range t.Gates {
				f.Looked++
				f.gate(h, t, gate)
			}
			for _, ack := range t.Acks {
				f.Looked++
				f.ack(t, ack)
			}
		}
	}
}

func (f *Finding) gate(h *history.History, t *Tenure, gate *history.Event) {
	hold := t.lastHold(gate.T)
	switch {
	case hold == nil:
		f.violateGate(t, gate, "before it had received a grant")
	case t.Lost != nil && gate.T > t.Lost.Return+heard && !disturbed(h, gate.Client, t.Lost.Return, gate.T):
		f.violateGate(t, gate, fmt.Sprintf("%v after the cluster reported the tenure lost, at %s", gate.T-t.Lost.Return, at(t.Lost.Return)), t.Lost.Complete)
	case t.Stop != nil && gate.T > t.Stop.T:
		f.violateGate(t, gate, fmt.Sprintf("%v after it stopped at %s", gate.T-t.Stop.T, at(t.Stop.T)), t.Stop)
	default:
		if late := t.late(gate, h.Terms.Timed); late >= 0 {
			f.violateGate(t, gate, fmt.Sprintf("%v past its fence", late), hold)
		}
	}
}

// disturbed reports whether a fault struck a host between two instants.
func disturbed(h *history.History, host string, from, to time.Duration) bool {
	return slices.ContainsFunc(h.Faults, func(s history.Span) bool {
		return s.From <= to && s.To >= from && slices.Contains(s.Event.Targets, host)
	})
}

// late returns by how much a gate passed at or after the furthest fence of the
// grants taken before it, negative if it was in time. Both are compared on the
// holder's own clock where the arena knows it; on the common clock only while
// clocks keep their rates.
func (t *Tenure) late(gate *history.Event, timed bool) time.Duration {
	var fence, until time.Duration
	for _, hold := range t.Holds {
		if hold.T <= gate.T {
			fence, until = max(fence, hold.Fence), max(until, hold.Until)
		}
	}
	switch {
	case until > 0 && gate.Reading > 0:
		return gate.Reading - until
	case fence > 0 && timed:
		return gate.T - fence - rounding
	}
	return -1
}

func (f *Finding) violateGate(t *Tenure, gate *history.Event, what string, proof ...*history.Event) {
	f.violate(Violation{
		Rule: "S3", Claim: ClaimA, Key: t.Key,
		Sentence: fmt.Sprintf("the gate of %s for %s at epoch %d passed at %s, %s", t.Owner, t.Key, t.Epoch, at(gate.T), what),
	}, append([]*history.Event{gate}, proof...)...)
}

func (f *Finding) ack(t *Tenure, ack *history.Event) {
	var before, after *history.Event
	for _, gate := range t.Gates {
		if gate.Value != ack.Value || gate.T > ack.T {
			continue
		}
		switch gate.N {
		case 1:
			before = gate
		case 2:
			after = gate
		}
	}
	missing := ""
	switch {
	case before == nil:
		missing = "no gate before the write"
	case after == nil || after.T < before.T:
		missing = "no gate after the write"
	default:
		return
	}
	f.violate(Violation{
		Rule: "W1", Claim: ClaimA, Key: t.Key,
		Sentence: fmt.Sprintf("%s acknowledged write %d of %s at epoch %d at %s with %s", t.Owner, ack.Value, t.Key, t.Epoch, at(ack.T), missing),
	}, ack, before, after)
}
