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

// delayUnderLoad is how long an overloaded machine may keep a replica from printing a line.
const delayUnderLoad = 500 * time.Millisecond

// A job is the lines at its start and its end. It certainly ran from start.T to end.Sent.
type job struct {
	start, end  *history.Event
	until       time.Duration // it must have held its lock from start.T until then
	previousEnd time.Duration // of the last job that its replica had finished at its start
	worked      time.Duration // It has worked for at least this long, even if its last line was late.
}

// finishedJobs returns the jobs by their start. One without an end may have been aborted at any time.
func finishedJobs(lines []*history.Event) (jobs []job) {
	type id struct{ replica, job string }
	running := make(map[id]job)
	ended := make(map[string]time.Duration) // by replica
	for _, e := range lines {
		name := id{e.Node, e.Req}
		if e.F != history.Done {
			running[name] = job{start: e, previousEnd: ended[e.Node]}
		} else if j, ok := running[name]; ok {
			j.end = e
			j.until = e.Sent
			ended[e.Node] = e.Sent
			jobs = append(jobs, j)
			delete(running, name)
		}
	}
	slices.SortStableFunc(jobs, func(a, b job) int { return cmp.Compare(a.start.T, b.start.T) })
	return jobs
}

// excusedBy reports whether a fault can have made a correct job run beyond its lock. A pause does so,
// and also a pause or a delayed response between the grant of the lock and the job's start.
func (j job) excusedBy(s history.Span, terms *history.Terms) bool {
	hit := slices.Contains(s.Event.Targets, j.start.Node)
	delayed := slices.ContainsFunc(s.Event.Targets, func(link string) bool { return strings.HasSuffix(link, ">"+j.start.Node) })
	switch {
	case !j.near(s, terms.TTL):
		return false
	case s.Event.F == "pause-holder":
		// A replica that was paused in its previous job has asked for the lock since. A second thread
		// with an expired grant would have started immediately.
		askedAgain := terms.Version >= 9 && j.previousEnd > s.From && j.start.Sent-s.To >= history.ShortestOverlap
		return hit && !j.heldBy(s) && !askedAgain
	case s.Event.F == "kill-holder":
		return hit && s.From > j.start.Sent
	case s.Event.F == "slow", s.Event.F == "throttle":
		return delayed && s.From < j.start.T
	}
	return delayed && s.From < j.start.T && s.To-j.start.T < terms.TTL/4 // the end of a partition releases the response
}

// heldBy reports whether a fault is the short pause with which a scenario has held the job open.
func (j job) heldBy(s history.Span) bool {
	return s.Event.Req != "" && s.Event.Req == j.start.Req && slices.Contains(s.Event.Targets, j.start.Node) && j.start.T <= s.From && s.From <= j.end.Sent
}

// delayedBy reports whether a fault can have delayed the release of the job's lock, and so a line after it.
func (j job) delayedBy(s history.Span, ttl time.Duration) bool {
	onLink := func(link string) bool {
		return strings.HasPrefix(link, j.start.Node+">") || strings.HasSuffix(link, ">"+j.start.Node)
	}
	return j.near(s, ttl) && (s.Event.F == "server-restart" || s.Event.F == "command" || slices.ContainsFunc(s.Event.Targets, onLink))
}

// near reports whether a fault was active during the job, or up to half a TTL before it.
func (j job) near(s history.Span, ttl time.Duration) bool {
	return s.From <= j.end.T && j.start.T-s.To <= ttl/2
}

// limitDisturbedJobs removes the time that a fault may have put between a job's work and its last line,
// which can follow the release of the lock.
func limitDisturbedJobs(h *history.History, jobs []job) {
	for _, s := range h.Faults {
		for i, j := range jobs {
			usualEnd := j.start.Sent + j.worked
			switch {
			case j.heldBy(s) && s.From+history.ShortestOverlap < usualEnd: // its lock lasts half a TTL without a renewal
				jobs[i].until = min(j.until, s.To, j.start.Sent+h.Terms.TTL/2)
			case j.heldBy(s): // it may have released its lock before the pause
				jobs[i].until = j.start.T
			case j.delayedBy(s, h.Terms.TTL):
				jobs[i].until = min(j.until, max(s.From, usualEnd))
			}
		}
	}
}

// overlappingJobs is K4. It reports the first long overlap, or else the longest of many short ones.
func (f *Finding) overlappingJobs(h *history.History, lines []*history.Event) {
	jobs := finishedJobs(lines)
	estimateWork(h, jobs)
	jobs = slices.DeleteFunc(jobs, func(j job) bool {
		return slices.ContainsFunc(h.Faults, func(s history.Span) bool { return j.excusedBy(s, h.Terms) })
	})
	if len(jobs) < 2 {
		f.unknown("fewer than two jobs printed their start and their end without being disturbed")
		return
	}
	limitDisturbedJobs(h, jobs)
	overlaps := provenOverlaps(h, jobs)
	if overlaps == nil {
		f.Reason = excusedOverlaps(h, finishedJobs(lines))
		return
	}
	if explainedByLoad(h, jobs) {
		f.unknown("jobs seem to overlap, but the overloaded machine may have delayed the lines at their ends")
		return
	}
	var proof overlap
	for _, o := range overlaps {
		if o.length >= history.ShortestOverlap {
			start := o.later.start
			v := Violation{Rule: "K4", Claim: ClaimA, Key: start.Key, From: start.T, To: start.T + o.length}
			f.Overlaps = append(f.Overlaps, f.proven(v, o.earlier.start, start))
		}
		if o.length > proof.length && proof.length < history.ShortestOverlap {
			proof = o
		}
	}
	a, b := proof.earlier, proof.later
	events := []*history.Event{a.start, b.start, a.end, b.end}
	slices.SortStableFunc(events, func(a, b *history.Event) int { return cmp.Compare(a.T, b.T) })
	f.violate(Violation{
		Rule: "K4", Claim: ClaimA, Key: a.start.Key, From: b.start.T, To: min(a.end.T, b.end.T),
		Sentence: fmt.Sprintf("job %s on %s and job %s on %s ran at the same time, for at least %v",
			a.start.Req, a.start.Node, b.start.Req, b.start.Node, proof.length.Round(time.Millisecond)),
		Amount: fmt.Sprintf("%d of %d jobs started while another replica ran one", len(overlaps), len(jobs)),
	}, events...)
}

// explainedByLoad reports whether the machine was overloaded, and late last lines could cause all overlaps. It shortens the jobs.
func explainedByLoad(h *history.History, jobs []job) bool {
	if !slices.ContainsFunc(h.Events, func(e history.Event) bool { return e.Kind == history.Note && e.F == history.Overloaded }) {
		return false
	}
	for i, j := range jobs {
		if j.until == j.end.Sent {
			jobs[i].until = min(j.until, max(j.start.Sent+j.worked, j.until-delayUnderLoad))
		}
	}
	return provenOverlaps(h, jobs) == nil
}

// An overlap is a time in which two jobs must both have held the lock.
type overlap struct {
	earlier, later job
	length         time.Duration
}

// provenOverlaps returns all overlaps if one is long or they are frequent, and otherwise nil.
func provenOverlaps(h *history.History, jobs []job) (overlaps []overlap) {
	var longest time.Duration
	visible := 0
	latest := make(map[string]job) // by replica: the job that ends last, of those that have started
	for _, j := range jobs {
		rival, length := longestOverlap(h, j, latest)
		longest = max(longest, length)
		if j.until-j.start.T >= briefestOverlap {
			visible++
		}
		if length >= briefestOverlap {
			overlaps = append(overlaps, overlap{rival, j, length})
		}
		if last, ok := latest[j.start.Node]; !ok || j.until > last.until {
			latest[j.start.Node] = j
		}
	}
	if longest < history.ShortestOverlap && (len(overlaps) < fewestOverlaps || len(overlaps)*overlappingShare < visible) {
		return nil
	}
	return overlaps
}

// longestOverlap returns the earlier job of another replica that has run longest together with j.
func longestOverlap(h *history.History, j job, earlier map[string]job) (rival job, length time.Duration) {
	for _, replica := range keysOf(earlier) {
		end := min(earlier[replica].until, j.until)
		if earlier[replica].start.T <= j.start.Sent { // j has certainly started second, which is wrong however soon it has released the lock.
			end = min(earlier[replica].until, j.end.Sent)
		}
		both := end - j.start.T - stalled(h, j.start.T, end)
		if replica != j.start.Node && both > length {
			rival, length = earlier[replica], both
		}
	}
	return rival, length
}
