package fleet

import (
	"errors"
	"fmt"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// A scenario can have its takeover and still miss the step that it exists for. This file keeps
// such a run from being valid.

// stepTries limits how often a scenario runs because it has missed its step.
const stepTries = 3

// These name the second steps of [plan.Waiters] and [plan.LateGrant].
const lostGrant, lateExtension = "lost-grant", "late-extension"

// stepSubjects says what a scenario tests with its step.
var stepSubjects = map[string]string{
	plan.Overlap: "a new owner that reads the data before it locks out the old one",
	plan.Crash:   "a write without the epoch check that only adds data, such as an INSERT",

	plan.Waiters:      "a waiter that takes the lock after its session has expired",
	lostGrant:         "a failed acquire that blocks the lock",
	plan.LostAcquire:  "a failed acquire that leaves its entry in a queue",
	plan.AcquireCrash: "a kill between two steps of an acquire",
	plan.LateGrant:    "a job that starts on an expired grant",
	lateExtension:     "a job that starts on an expired renewal",
}

// A stepLog has the outcome of each scenario's step.
type stepLog map[string]stepOutcome

type stepOutcome struct {
	happened bool
	tries    int
	err      error // why the last try missed; it matches [errors.ErrUnsupported] if the step does not apply
}

// add records a try. A nil error means that the step has happened.
func (l stepLog) add(scenario string, err error) {
	l[scenario] = stepOutcome{happened: l[scenario].happened || err == nil, tries: l[scenario].tries + 1, err: err}
}

// missed reports whether the step applies, and has never happened.
func (s stepOutcome) missed() bool {
	return !s.happened && s.err != nil && !errors.Is(s.err, errors.ErrUnsupported)
}

func (l stepLog) needsAnotherTry(scenario string) bool {
	return l[scenario].missed() && l[scenario].tries < stepTries
}

// noteStep records what a scenario has not tested, and reports whether it has missed its step.
func (m *aimer) noteStep(scenario string) (missed bool) {
	switch s := m.steps[scenario]; {
	case s.missed():
		m.rec.write(history.Event{Kind: history.Note, F: history.NotAchieved, Msg: fmt.Sprintf(
			"%s: %d tries could not test %s: %v", scenario, s.tries, stepSubjects[scenario], s.err)})
		return true
	case !s.happened && s.err != nil:
		m.rec.untested("%s: %v", stepSubjects[scenario], s.err)
	}
	return false
}
