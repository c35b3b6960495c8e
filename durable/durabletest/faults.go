package durabletest

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

var (
	errTransient = errors.New("injected fault")
	errFinal     = fmt.Errorf("injected fault: %w", context.Canceled) // not retried
)

type fault string

const (
	pause        fault = "pause"         // the rival runs just before the call
	kill         fault = "kill"          // this and all later calls fail
	lostResponse fault = "lost response" // the call takes effect and fails
	duplicate    fault = "duplicate"     // the call is made twice, as by a retrying client
	lateArrival  fault = "late arrival"  // the call fails, and takes effect after the rival has run
)

// A race is the scripts of up to three consecutive owners; see scenario.History.Run.
type race struct{ name, earlier, victim, rival string }

func testFaults(t *testing.T, b durable.Backend) {
	for _, r := range []race{
		{"creation", "", "oa", "oa"},
		{"takeover", "oa", "oaca", "soacs"},
		{"erased by the rival", "oa", "oac", "es"},
		{"recreated by the rival", "oa", "es", "oa"},
		{"swept", "oaac", "oac", "s"},
	} {
		for _, f := range []fault{pause, kill, lostResponse, duplicate, lateArrival} {
			if r.rival == "s" && f != pause {
				continue // every race ends with a sweep
			}
			t.Run(r.name+"/"+string(f), func(t *testing.T) {
				for step, more := int32(1), true; more; step++ {
					more = r.run(t, b, f, step)
					if t.Failed() {
						t.Fatalf("with the fault at call %d", step)
					}
				}
			})
		}
	}
}

// run injects the fault at one of the victim's calls, and reports whether it got that far.
func (r race) run(t *testing.T, b durable.Backend, f fault, step int32) bool {
	history := scenario.New(t)
	scenario.Must(t, history.Run(b, 1, r.earlier))
	rival := func() {
		if err := history.Run(b, 3, r.rival); err != nil {
			t.Errorf("the rival failed: %v", err)
		}
	}
	var calls atomic.Int32
	var late func() error
	faulty := scenario.Intercepted{Backend: b, Around: func(_ string, call func() error) error {
		switch n := calls.Add(1); {
		case f == kill && n >= step:
			return errFinal
		case n != step:
		case f == pause:
			rival()
		case f == duplicate:
			_ = call()
		case f == lostResponse:
			_ = call()
			return errTransient
		case f == lateArrival:
			late = call
			return errFinal
		}
		return call()
	}}
	err := history.Run(scenario.WithShortcuts{Intercepted: faulty}, 2, r.victim)
	if err != nil && (f == duplicate || f == lostResponse || r.rival == "s" || f == pause && !errors.Is(err, durable.ErrSealed)) {
		t.Errorf("the victim failed: %v", err)
	}
	if f != pause {
		rival()
	}
	if late != nil {
		_ = late()
	}
	history.Verify(b)
	return calls.Load() >= step
}
