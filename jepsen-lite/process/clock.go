package process

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/virtual"
	"example.com/tenure/jepsen-lite/workload"
)

// A rateOrder sets the rate of a process's clock.
type rateOrder struct {
	ID   uint64  `json:"id"` // repeated in the response
	Rate float64 `json:"rate"`
}

// A ratio is the response to a rateOrder. It has one interval, as measured by the process's
// clock and by the common clock.
type ratio struct {
	ID     uint64        `json:"id"`
	Clock  time.Duration `json:"clock"`
	Common time.Duration `json:"common"`
}

const (
	// readings is the interval over which a clock's rate is measured.
	readings = 50 * time.Millisecond
	// rateError is the tolerance of that measurement. A process can be descheduled between reading
	// the two clocks, so a measurement outside it is repeated a limited number of times.
	rateError = 0.005
	probes    = 50
)

// newClock returns the host's clock, or an adjustable one if the plan can change clock rates.
func newClock(s *setup, hosts tenure.Clock) workload.Clock {
	if !slices.Contains(s.Plan.Kinds, plan.Clock) {
		return hostClock{hosts}
	}
	return virtual.NewClock(rand.N(1000*time.Hour), s.Rate) // each process has another origin
}

// A hostClock is a clock of the host, which runs at the rate of true time.
type hostClock struct{ tenure.Clock }

// After implements workload.Clock.
func (c hostClock) After(t time.Duration) (wait time.Duration, ever bool) {
	return max(0, t-c.Now()), true
}

// nodeClock and holderClock are the clocks that the product takes by default.
func nodeClock(s *setup) workload.Clock   { return newClock(s, tenure.MonotonicClock()) }
func holderClock(s *setup) workload.Clock { return newClock(s, holder.BootClock()) }

// setRate sets the rate of the process's clock, and reports the measured rate.
func (p *participant) setRate(o *rateOrder) {
	clock, own := p.clock.(*virtual.Clock)
	if !own {
		p.say(word{Failed: "the clock is the host's, and can't be set"})
		return
	}
	clock.SetRate(o.Rate)
	before, common := clock.Now(), p.journal.Now()
	time.Sleep(readings)
	p.say(word{Rate: &ratio{ID: o.ID, Clock: clock.Now() - before, Common: p.journal.Now() - common}})
}

// setRates injects a clock fault.
func (a *arena) setRates(ctx context.Context, rate float64, hosts []string) (nemesis.Heal, error) {
	set := func(ctx context.Context, rate float64) (err error) {
		for _, host := range hosts {
			err = errors.Join(err, a.setRate(ctx, host, rate))
		}
		return err
	}
	return func(ctx context.Context) error { return set(ctx, 1) }, set(ctx, rate)
}

// setRate sets the clock rate of a host's current and future processes, relative to real time.
// It returns when a measurement has confirmed the rate, or the process has exited. A paused
// process applies the rate when it resumes.
func (a *arena) setRate(ctx context.Context, name string, rate float64) error {
	a.mu.Lock()
	a.rates[name] = rate
	m := a.members[name]
	a.mu.Unlock()
	runs := 0.0
	for range probes {
		r, err := m.setRate(ctx, rate)
		if err != nil || r == nil {
			return err
		}
		if runs = float64(r.Clock) / float64(r.Common); math.Abs(runs-rate) <= rateError {
			return nil
		}
	}
	return fmt.Errorf("its clock runs at %v times real time, expected %v", runs, rate)
}

// setRate sets the rate once and returns the measurement, or nil if the process exits first.
func (m *member) setRate(ctx context.Context, rate float64) (*ratio, error) {
	o := &rateOrder{ID: m.arena.NextID(), Rate: rate}
	answered := make(chan *ratio, 1)
	m.note(func() { m.ratios[o.ID] = answered })
	m.order(order{Rate: o})
	select {
	case r := <-answered:
		return r, nil
	case <-m.heard:
		return nil, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
