package check

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// Overlaps below [history.ShortestOverlap] can be late lines. They count only if they are frequent.
const (
	briefestOverlap  = 10 * time.Millisecond // a job may print its end just after it has released its lock
	fewestOverlaps   = 10
	overlappingShare = 5 // one in so many jobs that are long enough to show an overlap
)

// A job is the lines at its start and its end. It certainly ran from start.T to end.Sent.
type job struct {
	start, end *history.Event
	until      time.Duration // it must have held its lock from start.T until then
}

// finishedJobs returns the jobs by their start. One without an end may have been aborted at any time.
func finishedJobs(lines []*history.Event) (jobs []job) {
	type id struct{ replica, job string }
	running := make(map[id]*history.Event)
	for _, e := range lines {
		name := id{e.Node, e.Req}
		if e.F != history.Done {
			running[name] = e
		} else if start := running[name]; start != nil {
			jobs = append(jobs, job{start, e, e.Sent})
			delete(running, name)
		}
	}
	slices.SortStableFunc(jobs, func(a, b job) int { return cmp.Compare(a.start.T, b.start.T) })
	return jobs
}

// excusedBy reports whether a fault can have made a correct job run beyond its lock. A pause does so,
// and also a pause or a delayed response between the grant of the lock and the job's start.
func (j job) excusedBy(s history.Span, ttl time.Duration) bool {
	hit := slices.Contains(s.Event.Targets, j.start.Node)
	delayed := slices.ContainsFunc(s.Event.Targets, func(link string) bool { return strings.HasSuffix(link, ">"+j.start.Node) })
	switch {
	case s.From > j.end.T || j.start.T-s.To > ttl/2:
		return false
	case s.Event.F == "pause-holder":
		return hit && !j.heldBy(s)
	case s.Event.F == "kill-holder":
		return hit && s.From > j.start.Sent
	case s.Event.F == "slow", s.Event.F == "throttle":
		return delayed && s.From < j.start.T
	}
	return delayed && s.From < j.start.T && s.To-j.start.T < ttl/4 // the end of a partition releases the response
}

// heldBy reports whether a fault is the short pause with which a scenario has held the job open.
func (j job) heldBy(s history.Span) bool {
	return s.Event.Req != "" && s.Event.Req == j.start.Req && slices.Contains(s.Event.Targets, j.start.Node) && j.start.T <= s.From && s.From <= j.end.Sent
}

// limitHeldJobs counts a held job only while its lock certainly lasts, which is half a TTL. A job may release
// its lock up to [history.ShortestOverlap] before it prints its end. So the pause counts only if it came
// that long before even the shortest job of the run would have ended.
func limitHeldJobs(h *history.History, jobs []job) {
	shortest := h.Last()
	for _, j := range jobs {
		shortest = min(shortest, j.end.T-j.start.Sent)
	}
	for _, s := range h.Faults {
		for i, j := range jobs {
			switch {
			case !j.heldBy(s):
			case s.From-j.start.Sent+history.ShortestOverlap < shortest:
				jobs[i].until = min(j.until, s.To, j.start.Sent+h.Terms.TTL/2)
			default:
				jobs[i].until = j.start.T
			}
		}
	}
}

// overlappingJobs is K4. It reports the first long overlap, or else the longest of many short ones.
func (f *Finding) overlappingJobs(h *history.History, lines []*history.Event) {
	jobs := slices.DeleteFunc(finishedJobs(lines), func(j job) bool {
		return slices.ContainsFunc(h.Faults, func(s history.Span) bool { return j.excusedBy(s, h.Terms.TTL) })
	})
	if len(jobs) < 2 {
		f.unknown("fewer than two jobs printed their start and their end without being disturbed")
	}
	limitHeldJobs(h, jobs)
	var proof [2]job
	var longest time.Duration
	overlaps, visible := 0, 0
	latest := make(map[string]job) // by replica: the job that ends last, of those that have started
	for _, j := range jobs {
		rival, length := longestOverlap(h, j, latest)
		if j.until-j.start.T >= briefestOverlap {
			visible++
		}
		if length >= briefestOverlap {
			overlaps++
		}
		if length > longest && longest < history.ShortestOverlap {
			proof, longest = [2]job{rival, j}, length
		}
		if last, ok := latest[j.start.Node]; !ok || j.until > last.until {
			latest[j.start.Node] = j
		}
	}
	if longest < history.ShortestOverlap && (overlaps < fewestOverlaps || overlaps*overlappingShare < visible) {
		return
	}
	a, b := proof[0], proof[1]
	events := []*history.Event{a.start, b.start, a.end, b.end}
	slices.SortStableFunc(events, func(a, b *history.Event) int { return cmp.Compare(a.T, b.T) })
	f.violate(Violation{
		Rule: "K4", Claim: ClaimA, Key: a.start.Key, From: b.start.T, To: min(a.end.T, b.end.T),
		Sentence: fmt.Sprintf("job %s on %s and job %s on %s ran at the same time, for at least %v",
			a.start.Req, a.start.Node, b.start.Req, b.start.Node, longest.Round(time.Millisecond)),
		Amount: fmt.Sprintf("%d of %d jobs started while another replica ran one", overlaps, len(jobs)),
	}, events...)
}

// longestOverlap returns the earlier job of another replica that has run longest together with j.
func longestOverlap(h *history.History, j job, earlier map[string]job) (rival job, length time.Duration) {
	for _, replica := range keysOf(earlier) {
		end := min(earlier[replica].until, j.until)
		both := end - j.start.T - stalled(h, j.start.T, end)
		if replica != j.start.Node && both > length {
			rival, length = earlier[replica], both
		}
	}
	return rival, length
}
