package check

import (
	"cmp"
	"fmt"
	"slices"

	"example.com/tenure/jepsen-lite/history"
)

// Linear is the checker of the store as its callers see it: the answers for
// each key can be put in one order that agrees with real time and with the
// rules of DESIGN 2.2, time included: nothing is taken over before its TTL can
// have passed. An operation of unknown outcome may have happened at any later
// time or never, but is no licence for an early expiry: what follows it still
// has to fit into its own interval. Of the committed log, where there is one,
// it takes no more than which of these commands are in it at all, and by when.
// It can't see what holders do with the
// answers (a late fence, a missing gate), and where the search for an order
// gets out of hand it says unknown.
var Linear = Checker{
	Name:  "linear",
	Sees:  "responses that are not linearizable: a double grant, a stale read, an epoch that did not rise, an early expiry",
	Blind: "holders, fences and data; a search that exceeds its budget is unknown",
	Needs: history.TellsOps,
	Whole: true,
	check: checkLinear,
}

func checkLinear(h *history.History, f *Finding) {
	rate := 0.0
	if h.Terms.Timed {
		rate = h.Terms.Fastest()
	}
	ops, u := h.ByKey(), newUnknowns(h)
	for _, key := range keysOf(ops) {
		s := newSearch(append(steps(ops[key], rate, u), u.ghosts(key, rate)...))
		f.Looked += len(s.must)
		if s.run(); s.gaveUp {
			f.unknown("the search for an order of %s exceeded %d states", key, s.budget())
		} else if !s.found {
			f.violateOrder(key, s)
		}
	}
}

// steps returns the operations which concern the store, and whose outcome says
// anything.
func steps(ops []*history.Op, rate float64, u *unknowns) []*step {
	var out []*step
	oneTTL := sameTTL(ops)
	for _, op := range ops {
		s := &step{ask: op.Invoke, ok: op.Outcome == history.OK, call: op.Call, ret: op.Return, rate: rate}
		if op.Outcome != history.Info {
			s.answer = op.Complete
		}
		if !s.tells() || s.answer == nil && (oneTTL && s.ask.F == history.Renew || !u.bound(s)) {
			continue
		}
		out = append(out, s)
		if u.mayBeTwo(s) {
			out = append(out, &step{ask: s.ask, call: s.call, ret: s.ret, rate: rate})
		}
	}
	return out
}

// tells reports whether the step says anything of the store's state.
func (s *step) tells() bool {
	if slices.Contains(history.Commands, s.ask.F) {
		return s.answer == nil || s.ok || s.answer.Err == history.Held || s.answer.Err == history.Lost
	}
	return s.ask.F == history.Get && s.answer != nil && s.ok
}

// violateOrder tells the longest order that works, and the operation that had to
// come next and fits nowhere.
func (f *Finding) violateOrder(key string, s *search) {
	far := s.furthest
	stuck := s.must[far.due]
	proof := []*history.Event{stuck.ask, stuck.answer}
	for _, before := range far.last {
		if before != nil {
			proof = append(proof, before.ask, before.answer)
		}
	}
	f.violate(Violation{
		Rule: "linearizable", Claim: ClaimS, Key: key, From: stuck.call, To: stuck.ret,
		Sentence: fmt.Sprintf("no order explains %s: after the longest valid order (%d of %d responses) %s is %s",
			stuck, far.due, len(s.must), key, far.record),
	}, proof...)
}

// String describes the step for people.
func (s *step) String() string {
	what := fmt.Sprintf("%s by %s", s.ask.F, s.ask.Owner)
	if s.ask.Owner == "" {
		what = s.ask.F
	}
	if s.ask.Epoch != 0 {
		what += fmt.Sprintf(" at epoch %d", s.ask.Epoch)
	}
	if s.ask.Req != "" {
		what += fmt.Sprintf(" (request %s)", s.ask.Req)
	}
	what += fmt.Sprintf(" sent at %s", at(s.call))
	switch {
	case s.answer == nil:
		return what + ", no response"
	case !s.ok:
		return what + fmt.Sprintf(", refused at %s as %s (%s at epoch %d, held %v)", at(s.ret), s.answer.Err, s.answer.Holder, s.answer.Epoch, s.answer.Held)
	case s.ask.F == history.Get:
		return what + fmt.Sprintf(", returned at %s: %s at epoch %d, held %v, forgotten %d", at(s.ret), s.answer.Owner, s.answer.Epoch, s.answer.Held, s.answer.Forgotten)
	}
	return what + fmt.Sprintf(", granted at %s: epoch %d, ttl %v, forgotten %d", at(s.ret), s.answer.Epoch, s.answer.TTL, s.answer.Forgotten)
}

// An ordered is an answer, with the answers that were over before it was asked
// for and were not yet before an earlier one.
type ordered struct {
	*history.Op
	before []*history.Op
}

// answersInOrder returns the answers that tell a key's forgotten epoch, by
// invocation.
func answersInOrder(ops []*history.Op) []ordered {
	var asked []*history.Op
	for _, op := range ops {
		if op.Outcome != history.OK {
			continue
		}
		switch op.Invoke.F {
		case history.Acquire, history.Renew, history.Forget, history.Get:
			asked = append(asked, op)
		}
	}
	over := slices.Clone(asked)
	slices.SortStableFunc(over, func(a, b *history.Op) int { return cmp.Compare(a.Return, b.Return) })
	out := make([]ordered, 0, len(asked))
	next := 0
	for _, op := range asked {
		o := ordered{Op: op}
		for ; next < len(over) && over[next].Return < op.Call; next++ {
			o.before = append(o.before, over[next])
		}
		out = append(out, o)
	}
	return out
}
