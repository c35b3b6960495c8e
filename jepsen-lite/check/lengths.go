package check

import (
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// A job may print its end after the release of its lock, and a fault can delay that line. This file
// estimates from the other jobs how long such a job has worked.

const (
	// commonShare defines a common kind of job: one in so many jobs is of that kind. A job that is
	// shorter than every common kind must print its end before its release.
	commonShare = 10
	// sameLength is the largest difference between the measured lengths of two equal jobs.
	sameLength = 25 * time.Millisecond
)

// An exposure says how the faults can have changed the length of a job.
type exposure struct {
	length time.Duration // This is the most time that can have passed between the job's lines.
	calm   time.Duration // This part of the length precedes the first fault.

	abortable bool // A fault began during the job.
	released  bool // The job ended together with a fault, as it would if its release had waited.
}

func (j job) exposure(h *history.History) exposure {
	length := j.end.T - j.start.Sent
	e := exposure{length: length, calm: length}
	for _, s := range h.Faults {
		hitsProcess := j.near(s, 0) && slices.Contains(s.Event.Targets, j.start.Node)
		if hitsProcess || j.delayedBy(s, h.Terms.TTL) {
			e.calm = min(e.calm, max(0, s.From-j.start.T))
			e.abortable = e.abortable || s.From > j.start.Sent
			e.released = e.released || (j.end.T-s.To).Abs() < history.ShortestOverlap
		}
	}
	return e
}

// jobLengths describes the jobs of a run. Both lists are sorted.
type jobLengths struct {
	complete []time.Duration // These are the lengths of the jobs that no fault can have aborted.
	atLeast  []time.Duration // Each job has worked for at least this long.
}

// estimateWork sets the field worked of each job.
func estimateWork(h *history.History, jobs []job) {
	var all jobLengths
	exposures := make([]exposure, len(jobs))
	for i, j := range jobs {
		exposures[i] = j.exposure(h)
		if !exposures[i].abortable {
			all.complete = append(all.complete, exposures[i].length)
		}
	}
	slices.Sort(all.complete)
	for _, e := range exposures {
		if all.looksUndelayed(e) {
			all.atLeast = append(all.atLeast, e.length)
		} else {
			all.atLeast = append(all.atLeast, e.calm)
		}
	}
	slices.Sort(all.atLeast)
	for i, e := range exposures {
		jobs[i].worked = all.shortestWork(e)
	}
}

// looksUndelayed reports whether a job has the length of a common kind, and did not end together with a fault.
func (l jobLengths) looksUndelayed(e exposure) bool {
	from, _ := slices.BinarySearch(l.complete, e.length-sameLength)
	to, _ := slices.BinarySearch(l.complete, e.length+sameLength)
	return !e.released && to-from >= max(2, len(l.complete)/commonShare)
}

// shortestWork returns the length of the shortest kind to which a job can belong.
func (l jobLengths) shortestWork(e exposure) time.Duration {
	rank := (len(l.atLeast) - 1) / commonShare
	var outlasted time.Duration
	if l.looksUndelayed(e) {
		rank = max(0, rank-1) // Its length may be a coincidence, and the job itself would then make a shorter kind common.
		outlasted = e.calm - history.ShortestOverlap
	}
	// A kind exists only if a complete job shows it. Otherwise the faults alone would make all jobs look short.
	i, _ := slices.BinarySearch(l.complete, outlasted)
	if i == len(l.complete) {
		return l.atLeast[rank]
	}
	return max(l.atLeast[rank], l.complete[i])
}
