package check

import (
	"fmt"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// A Verdict is what is known of a run, or what one checker says of it.
type Verdict string

// The verdicts.
const (
	Valid     Verdict = "valid"
	Violated  Verdict = "violation"
	Unknown   Verdict = "unknown" // never to be taken for valid
	Skipped   Verdict = "skipped" // the history was not meant to have what the checker needs
	mostShown         = 20        // violations that a checker tells in full
)

// A Claim is the promise that a violation breaks.
type Claim string

// The claims.
const (
	ClaimA Claim = "A" // timed: one owner at a time
	ClaimB Claim = "B" // untimed: acknowledged data
	ClaimS Claim = "S" // the store's own promises: linearizable, one log, one state
	ClaimL Claim = "L" // liveness: leases last, keys become available, nothing leaks
)

// A Violation is a broken promise and its proof.
type Violation struct {
	Checker  string        `json:"checker"`
	Rule     string        `json:"rule"` // a short name, stable
	Claim    Claim         `json:"claim"`
	Key      string        `json:"key,omitempty"`
	Sentence string        `json:"sentence"`         // who did what from when to when, by which grant
	Amount   string        `json:"amount,omitempty"` // how much: the overlap, the writes that are missing
	From     time.Duration `json:"from"`             // where to mark it on the time line
	To       time.Duration `json:"to"`
	Lines    []int         `json:"lines"` // of the history, that prove it
}

// A Finding is what one checker says.
type Finding struct {
	Checker    string        `json:"checker"`
	Verdict    Verdict       `json:"verdict"`
	Reason     string        `json:"reason,omitempty"` // of unknown and skipped; otherwise a line for each excused overlap of jobs
	Looked     int           `json:"looked"`           // how many things it judged
	Violations []Violation   `json:"violations,omitempty"`
	More       int           `json:"more,omitempty"` // violations beyond those told
	Took       time.Duration `json:"took_ns"`

	// Overlaps has every period in which two replicas of a worker overlapped, from its start to its end.
	// The first two lines of each are from these replicas. Violations has only the first overlaps.
	Overlaps []Violation `json:"-"`
}

// violate adds a violation whose proof is the events.
func (f *Finding) violate(v Violation, events ...*history.Event) {
	f.Verdict = Violated
	if len(f.Violations) == mostShown {
		f.More++
		return
	}
	f.Violations = append(f.Violations, f.proven(v, events...))
}

// proven returns v with its checker, and with the events as its proof.
func (f *Finding) proven(v Violation, events ...*history.Event) Violation {
	v.Checker = f.Checker
	for i, e := range events {
		if e == nil {
			continue
		}
		v.Lines = append(v.Lines, e.Line)
		if i == 0 && v.From == 0 && v.To == 0 {
			v.From, v.To = e.T, e.T
		}
	}
	return v
}

// unknown says that nothing can be said, unless something bad was found.
func (f *Finding) unknown(format string, args ...any) {
	if f.Verdict != Violated {
		f.Verdict, f.Reason = Unknown, fmt.Sprintf(format, args...)
	}
}

// at writes an instant of the run for people.
func at(t time.Duration) string {
	if t == history.Never {
		return "the end"
	}
	return fmt.Sprintf("%.6fs", t.Seconds())
}

// A Checker judges one property of a history.
type Checker struct {
	Name  string
	Sees  string // what it would find, in a sentence
	Blind string // what it can't find, in a sentence
	Needs string // what an arena must tell, one of history's Tells constants
	Timed bool   // it is of claim A, and off where clocks leave the margin
	// Whole says that it needs all that the store ever acknowledged, and is off where
	// the cluster was restored from a backup.
	Whole bool

	check func(h *history.History, f *Finding)
}

// All are the checkers, in the order in which their findings are told.
var All = []Checker{
	Overlap, Epochs, Gates, Data, Forgets, Linear, LogOrder, Truth, Checksums, Causeless, Available, Overdue, Conduct, Leaks, Served, alarms, work,
}

// Check judges h.
func (c *Checker) Check(h *history.History) Finding {
	f := Finding{Checker: c.Name, Verdict: Valid}
	if c.Timed && !h.Terms.Timed {
		f.Verdict, f.Reason = Skipped, "clock faults exceed the margin: claim A is off"
		return f
	}
	if c.Whole && slices.ContainsFunc(h.Faults, func(s history.Span) bool { return s.Event.F == "restore" }) {
		f.Verdict, f.Reason = Skipped, "the cluster was restored from a backup, which loses later entries"
		return f
	}
	start := time.Now()
	c.check(h, &f)
	f.Took = time.Since(start)
	if f.Looked > 0 || f.Verdict != Valid {
		return f
	}
	if h.Terms.Tell(c.Needs) {
		f.unknown("the arena records %s, but the history has nothing to check", c.Needs)
	} else {
		f.Verdict, f.Reason = Skipped, "the arena does not record "+c.Needs
		if h.Terms.Arena == "fleet" {
			f.Reason = "the service's responses have no " + c.Needs
		}
	}
	return f
}

// A Judgement is what all checkers together say of a run.
type Judgement struct {
	Verdict  Verdict   `json:"verdict"`
	Reasons  []string  `json:"reasons,omitempty"` // of a verdict that is not valid
	Findings []Finding `json:"findings"`
	Coverage []Covered `json:"coverage"`
}

// Judge runs all checkers. A violation outweighs all that is unknown.
func Judge(h *history.History) Judgement {
	j := Judgement{Verdict: Valid, Coverage: Cover(h)}
	for i := range All {
		j.Findings = append(j.Findings, All[i].Check(h))
	}
	j.weigh(h)
	return j
}

// Violations returns the violations of all checkers.
func (j *Judgement) Violations() []Violation {
	var all []Violation
	for _, f := range j.Findings {
		all = append(all, f.Violations...)
	}
	return all
}

func (j *Judgement) weigh(h *history.History) {
	for _, f := range j.Findings {
		if f.Verdict == Violated {
			j.Verdict = Violated
			j.Reasons = append(j.Reasons, f.Checker+": "+f.Violations[0].Sentence)
		}
	}
	if j.Verdict == Violated {
		return
	}
	for _, f := range j.Findings {
		if f.Verdict == Unknown {
			j.doubt(f.Checker + ": " + f.Reason)
		}
	}
	if h.Torn || !h.Ended() {
		j.doubt("the run was cut off: it has no end event")
	}
	for i := range h.Events {
		if e := &h.Events[i]; e.Kind == history.Note && e.F == history.Inconclusive {
			j.doubt(e.Msg)
		}
	}
	for _, c := range j.Coverage {
		if c.Seen < c.Wanted {
			j.doubt(c.lack())
		}
	}
	for i := range h.Events {
		if e := &h.Events[i]; e.Kind == history.Note && e.F == history.Overloaded && j.Verdict == Unknown {
			j.doubt(e.Msg)
		}
	}
}

func (j *Judgement) doubt(reason string) {
	j.Verdict = Unknown
	j.Reasons = append(j.Reasons, reason)
}
