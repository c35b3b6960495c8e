package check

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"example.com/tenure/jepsen-lite/history"
)

// This file describes the overlaps of jobs that are no violation. A correct lock can cause them, but
// so can a faulty one, and their writes need a fence in either case.

// An excuse says why an overlap does not count.
type excuse struct {
	reason string
	rank   int // Excuses that can hide a faulty lock come first.
}

// rankInterrupted is the rank of a job that was paused or killed. Every run causes such overlaps on purpose.
const rankInterrupted = 1

// excusedOverlaps returns a line for each long overlap of jobs among which no overlap is proven. If
// a job overlaps several later ones for one reason, the line describes the longest overlap.
func excusedOverlaps(h *history.History, jobs []job) string {
	type excused struct {
		overlap
		excuse
	}
	var all []excused
	for i, a := range jobs {
		longest := make(map[string]excused) // by reason
		for _, b := range jobs[i+1:] {
			if b.start.T >= a.until {
				break
			}
			o := overlap{a, b, min(a.until, b.until) - b.start.T}
			if a.start.Node == b.start.Node || o.length < history.ShortestOverlap {
				continue
			}
			if e := excuseOf(h, o); o.length > longest[e.reason].length {
				longest[e.reason] = excused{o, e}
			}
		}
		for _, reason := range keysOf(longest) {
			all = append(all, longest[reason])
		}
	}
	slices.SortStableFunc(all, func(a, b excused) int { return cmp.Or(a.rank-b.rank, cmp.Compare(b.length, a.length)) })
	var lines []string
	for _, o := range all {
		lines = append(lines, fmt.Sprintf("%s and %s overlapped for %.1fs at %.1fs: %s",
			o.earlier.start.Node, o.later.start.Node, o.length.Seconds(), o.later.start.T.Seconds(), o.reason))
	}
	return strings.Join(lines, "\n")
}

// excuseOf returns the most certain explanation of an overlap that is not proven.
func excuseOf(h *history.History, o overlap) excuse {
	var lateGrant, lateEnd string
	for _, s := range h.Faults {
		fault := strings.TrimSuffix(s.Event.F, "-holder")
		for _, j := range []job{o.later, o.earlier} {
			excused := j.excusedBy(s, h.Terms)
			switch {
			case j.heldBy(s), excused && j.interruptedBy(s):
				return excuse{fmt.Sprintf("a %s hit the job of %s", fault, j.start.Node), rankInterrupted}
			case excused:
				lateGrant = fmt.Sprintf("%s may have got its lock late (%s)", j.start.Node, fault)
			case j.delayedBy(s, h.Terms.TTL):
				lateEnd = fmt.Sprintf("%s may have printed its end late (%s)", j.start.Node, fault)
			}
		}
	}
	return excuse{reason: cmp.Or(lateGrant, lateEnd, "the machine stalled")}
}

// interruptedBy reports whether a fault that excuses the job stopped its process after its start. The
// end of a pause is recorded after the signal, so a resumed replica's first line can precede it.
func (j job) interruptedBy(s history.Span) bool {
	return slices.Contains(s.Event.Targets, j.start.Node) && s.To-j.start.T > history.ShortestOverlap
}
