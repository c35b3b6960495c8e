package check

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/tenure/internal/tenanterr"
	"example.com/tenure/jepsen-lite/history"
)

// earlyTolerance allows for a due time that is rounded to milliseconds on a wall clock.
const earlyTolerance = 10 * time.Millisecond

// checkLater checks a service whose writes schedule work, and whose reads return the work
// that has run. R1: reads return acknowledged work within Terms.Available of being due, or of the
// last fault or quarantine if that is later. R2: no work runs early. W3: all work was
// requested. Work may run more than once, also because a fault has undone its result. W7: with
// Terms.Once, no read returns work twice.
func checkLater(h *history.History, f *Finding) {
	byKey := h.ByKey()
	slow := slices.ContainsFunc(h.Events, func(e history.Event) bool {
		return e.F == history.NotAchieved && strings.HasPrefix(e.Msg, history.SlowScenarios)
	})
	var longest absence // in the keys that were not decided
	for _, key := range keysOf(byKey) {
		writes := make(map[uint64]*history.Op)
		var reads, acknowledged []*history.Op
		for _, op := range byKey[key] {
			if op.Invoke.F == history.Put && op.Outcome != history.Fail {
				writes[op.Invoke.Value] = op
				if op.Outcome == history.OK {
					acknowledged = append(acknowledged, op)
				}
			} else if op.Invoke.F == history.List && op.Outcome == history.OK {
				reads = append(reads, op)
			}
		}
		var ran history.Set
		var decided, starved, repeated bool
		for _, read := range reads {
			f.Looked++
			for _, v := range read.Complete.Values.Without(ran, 1<<20) {
				ran.Add(v)
				f.ranTooSoon(h, writes[v], v, read)
			}
			if twice := read.Complete.Twice; h.Terms.Once && len(twice) > 0 && !repeated {
				repeated = true
				f.violate(Violation{
					Rule: "W7", Claim: ClaimB, Key: key, Amount: "work that ran more than once: " + ranges(twice),
					Sentence: fmt.Sprintf("work %d of %s had run more than once by %s", twice[0].First, key, at(read.Return)),
				}, read.Complete)
			}
			overdue, calm := overdueBefore(h, byKey[key], read)
			if !calm {
				continue
			}
			i := slices.IndexFunc(acknowledged, func(w *history.Op) bool {
				return w.Return+h.Terms.Delay < overdue && !read.Complete.Values.Has(w.Invoke.Value)
			})
			if i >= 0 && (starved || slow && stalled(h, overdue, read.Call) > 0) {
				decided, starved = false, true // a service that was starved throughout the run has a backlog
				continue
			}
			decided = true
			if i >= 0 {
				w := acknowledged[i]
				f.violate(Violation{
					Rule: "R1", Claim: ClaimB, Key: key, From: w.Return, To: read.Return,
					Sentence: fmt.Sprintf("work %d of %s was acknowledged at %s and due by %s, but a read at %s lacked it",
						w.Invoke.Value, key, at(w.Return), at(w.Return+h.Terms.Delay), at(read.Call)),
				}, w.Complete, read.Invoke, read.Complete)
				break
			}
		}
		if !decided {
			f.unknown("%s was not read after its work was overdue, or the machine was overloaded meanwhile", key)
			longest.update(h, acknowledged, reads)
		}
	}
	if w := longest.write; w != nil {
		f.unknown("work %d of %s was still missing %v after it was due, %s. The cause can be a bug, or an overloaded machine",
			w.Invoke.Value, w.Invoke.Key, longest.overdue.Round(100*time.Millisecond), longest.sequel)
	}
}

// An absence is work that a read lacked for longer than Terms.Available after it was due.
type absence struct {
	write   *history.Op
	overdue time.Duration
	sequel  string
}

// update replaces a with the longest absence of one key, if that is longer.
func (a *absence) update(h *history.History, acknowledged, reads []*history.Op) {
	for _, read := range reads {
		for _, w := range acknowledged {
			overdue := read.Call - w.Return - h.Terms.Delay
			if overdue <= max(a.overdue, h.Terms.Available) || read.Complete.Values.Has(w.Invoke.Value) {
				continue
			}
			*a = absence{w, overdue, "and in the last read"}
			if reads[len(reads)-1].Complete.Values.Has(w.Invoke.Value) {
				a.sequel = "but ran later"
			}
		}
	}
}

func (f *Finding) ranTooSoon(h *history.History, write *history.Op, value uint64, read *history.Op) {
	v := Violation{Claim: ClaimB, Key: read.Invoke.Key}
	v.Sentence = fmt.Sprintf("work %d of %s had run by %s", value, v.Key, at(read.Return))
	if write == nil || write.Call > read.Return {
		v.Rule, v.Sentence = "W3", v.Sentence+", but no write had scheduled it"
		f.violate(v, read.Complete)
	} else if early := write.Call + h.Terms.Delay - read.Return; early > earlyTolerance {
		v.Rule, v.Sentence = "R2", v.Sentence+fmt.Sprintf(", at least %v before it was due", early.Round(time.Millisecond))
		f.violate(v, read.Complete, write.Invoke)
	}
}

// overdueBefore returns the time before which work must have been due for a read to require
// it, and whether the service was undisturbed from then on. A replica that is left down is no
// disturbance once its successor serves the key.
func overdueBefore(h *history.History, ops []*history.Op, read *history.Op) (overdue time.Duration, calm bool) {
	overdue = read.Call - h.Terms.Available
	overdue -= stalled(h, overdue, read.Call)
	disturbs := func(s history.Span) bool {
		active := s.From <= read.Return && s.To >= overdue && s.Event.F != history.Stall
		return active && !(s.Event.Msg == history.LeftDown && s.To > read.Return && acceptedWrite(ops, s.From, overdue))
	}
	if overdue < 0 || overloaded(h, overdue, read.Call) || slices.ContainsFunc(h.Faults, disturbs) {
		return overdue, false
	}
	return overdue, !slices.ContainsFunc(ops, func(op *history.Op) bool {
		e := op.Complete
		return e != nil && overdue <= e.T && e.T <= read.Return && strings.Contains(e.Msg, tenanterr.ErrQuarantined.Error())
	})
}

// acceptedWrite reports whether a write was sent and acknowledged within a period.
func acceptedWrite(ops []*history.Op, from, to time.Duration) bool {
	return slices.ContainsFunc(ops, func(op *history.Op) bool {
		return op.Invoke.F == history.Put && op.Outcome == history.OK && from < op.Call && op.Return <= to
	})
}
