package check

import (
	"fmt"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// work checks a worker's lines. K1: two replicas do not work on a key at the same time. K2: the work
// resumes after the faults. K3: with [history.Terms.Once], no job runs twice. K4: with
// [history.Terms.Done], jobs on different replicas do not overlap. Each of the last two replaces K1.
var work = Checker{
	Name:  "work",
	Sees:  "two replicas that work on one key at the same time, work that does not resume, with --once a job that runs twice, and with --done jobs that overlap",
	Blind: "overlaps of fewer than three lines from each replica, and work that prints nothing",
	Needs: history.TellsWork,
	check: checkWork,
}

// Each of two replicas needs three lines between those of the other. Two can be late without any
// mistake: one for work that was in flight, and one from a buffer.
const alternations = 6

func checkWork(h *history.History, f *Finding) {
	lines := make(map[string][]*history.Event)
	for i := range h.Events {
		if e := &h.Events[i]; e.Kind == history.Work {
			lines[e.Key] = append(lines[e.Key], e)
			f.Looked++
		}
	}
	if len(lines) == 0 && h.Terms.Tell(history.TellsWork) {
		f.unknown("no line matched the pattern")
	}
	faults := slices.DeleteFunc(slices.Clone(h.Faults), func(s history.Span) bool { return s.Event.F == history.Stall })
	for _, key := range keysOf(lines) {
		if h.Terms.Once {
			f.repeatedJobs(lines[key])
		}
		if h.Terms.Done {
			f.overlappingJobs(h, lines[key])
		} else if !h.Terms.Once {
			f.secondWorker(h.Terms, faults, lines[key])
		}
		f.stoppedWork(h, faults, lines[key])
	}
}

func (f *Finding) repeatedJobs(lines []*history.Event) {
	first := make(map[string]*history.Event)
	for _, e := range lines {
		if e.F == history.Done {
			continue
		}
		earlier := first[e.Req]
		if earlier == nil {
			first[e.Req] = e
		} else if e.Req != "" {
			f.violate(Violation{
				Rule: "K3", Claim: ClaimA, Key: e.Key, From: earlier.T, To: e.T,
				Sentence: fmt.Sprintf("job %s ran twice: on %s at %s, and on %s at %s", e.Req, earlier.Node, at(earlier.T), e.Node, at(e.T)),
			}, earlier, e)
		}
	}
}

// secondWorker reports the first overlap of each pair of replicas on one key, and records all overlaps.
func (f *Finding) secondWorker(terms *history.Terms, faults []history.Span, lines []*history.Event) {
	printed := make(map[string]bool)
	for _, e := range lines {
		printed[e.Node] = true
	}
	replicas := keysOf(printed)
	// The period is that of the key, so each of several workers may print that much less often.
	silence := min(time.Duration(len(replicas)+1)*terms.Period+history.ShortestOverlap/2, terms.TTL)
	for i, a := range replicas {
		for _, b := range replicas[i+1:] {
			pair := slices.DeleteFunc(slices.Clone(lines), func(e *history.Event) bool { return e.Node != a && e.Node != b })
			for n, chain := range interleaved(pair, faults, silence) {
				first, last := chain[0], chain[len(chain)-1]
				v := f.proven(Violation{
					Rule: "K1", Claim: ClaimA, Key: first.Key, From: first.T, To: last.T,
					Sentence: fmt.Sprintf("%s and %s both ran %s from %s to at least %s", a, b, first.Key, at(first.T), at(last.T)),
					Amount:   fmt.Sprintf("their lines alternate %d times", len(chain)),
				}, slices.Concat(chain[:2], chain[len(chain)-2:])...)
				f.Overlaps = append(f.Overlaps, v)
				if n == 0 {
					v.To = proof(chain).T
					f.violate(v)
				}
			}
		}
	}
}

// interleaved returns the stretches in which the lines of two replicas alternate often and long enough.
// The count starts again when a replica has been silent or a fault begins, because the key can then
// rightly have changed its owner. An overlap that is already proven continues through a fault.
func interleaved(lines []*history.Event, faults []history.Span, silence time.Duration) (chains [][]*history.Event) {
	var chain []*history.Event
	previous := make(map[string]*history.Event)
	for _, e := range lines {
		restart := previous[e.Node] == nil || e.Sent-previous[e.Node].T > silence
		previous[e.Node] = e
		for len(faults) > 0 && faults[0].From <= e.T {
			faults = faults[1:]
			restart = restart || proof(chain) == nil
		}
		if restart {
			chains = append(chains, chain)
			chain = []*history.Event{e}
		} else if last := chain[len(chain)-1]; e.Node != last.Node && e.Sent >= last.T {
			chain = append(chain, e)
		}
	}
	return slices.DeleteFunc(append(chains, chain), func(c []*history.Event) bool { return proof(c) == nil })
}

// proof returns the line with which a chain first alternates often and long enough, or nil.
func proof(chain []*history.Event) *history.Event {
	for i, e := range chain {
		if i+1 >= alternations && e.Sent-chain[0].T >= history.ShortestOverlap {
			return e
		}
	}
	return nil
}

// stoppedWork reports a key that had regular lines before the first fault, and has none at the end.
func (f *Finding) stoppedWork(h *history.History, faults []history.Span, lines []*history.Event) {
	if len(faults) == 0 || len(lines) < history.SteadyLines || lines[history.SteadyLines-1].T > faults[0].From {
		return
	}
	last := lines[len(lines)-1]
	since := last.T
	for _, s := range faults {
		since = max(since, min(s.To, h.Last()))
	}
	if h.Last()-since <= h.Terms.Available+stalled(h, since, h.Last()) {
		return
	}
	if overloaded(h, since, h.Last()) {
		f.unknown("%s did not resume, but the machine was overloaded", last.Key)
		return
	}
	f.violate(Violation{
		Rule: "K2", Claim: ClaimL, Key: last.Key, From: since, To: since + h.Terms.Available,
		Sentence: fmt.Sprintf("no replica resumed %s within %v after %s, although no fault was active", last.Key, h.Terms.Available, at(since)),
		Amount:   "this was its last line",
	}, last)
}
