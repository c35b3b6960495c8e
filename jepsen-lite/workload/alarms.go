package workload

import (
	"context"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

const (
	// A sleeper is a guest whose data is its schedule. Work is named by its time in Unix
	// milliseconds. The value 2*time schedules it, and 2*time+1 marks it as done.
	sleeperPrefix = guestPrefix + "alarm-"
	// Clients share a few sleepers for sleeperPeriod, and never request them again.
	sleeperPeriod     = 500 * time.Millisecond
	sleepersPerPeriod = 4
)

func (s *servant) configureAlarms(cfg *fleet.Config[*tenant]) {
	// Without MaxOpen, because an alarm evicts no busy tenant.
	cfg.Tenants = fleet.OnDemand(fleet.Demand{Idle: between(s.chance, 10*time.Millisecond, 2*idlePeriod)})
	open := cfg.Open
	cfg.Open = func(ctx context.Context, name string, lease *holder.Lease) (*tenant, error) {
		if !strings.HasPrefix(name, sleeperPrefix) {
			return open(ctx, name, lease)
		}
		t := &tenant{s.Process, lease, copies{s.Process, s.rng(name)}}
		_, _, err := t.layer.succeed(lease)
		return t, err
	}
	cfg.NextAlarm = func(_ context.Context, t *tenant) (time.Time, error) { return t.nextWork() }
	cfg.Alarm = func(_ context.Context, t *tenant) error {
		// It does not check the time, which would hide an early call. Work is never cancelled.
		due, err := t.nextWork()
		if err != nil || due.IsZero() {
			return err
		}
		t.recordAlarm(history.Ran, due)
		return t.save(2*uint64(due.UnixMilli()) + 1)
	}
}

// nextWork returns the time of the earliest work that is not done, or zero.
func (t *tenant) nextWork() (time.Time, error) {
	if t == nil || !strings.HasPrefix(t.lease.Key(), plan.TenantPrefix+sleeperPrefix) {
		return time.Time{}, nil
	}
	values, err := t.forRequest().layer.read(t.lease)
	for _, run := range values {
		if run.Last%2 == 0 { // its mark does not follow
			return time.UnixMilli(int64(run.Last / 2)), err
		}
	}
	return time.Time{}, err
}

func (t *tenant) save(value uint64) error {
	_, err := t.forRequest().layer.put(t.lease, value)
	return brokenIfSealed(err)
}

func (t *tenant) recordAlarm(what string, due time.Time) {
	if t.pass() {
		t.record(history.Event{
			Kind: history.Alarm, F: what, Key: t.lease.Key(), Owner: t.lease.Owner(), Epoch: t.lease.Epoch(),
			Reading: time.Duration(time.Now().UnixNano()), Until: time.Duration(due.UnixNano()),
		})
	}
}

// scheduleAlarms schedules work until the fault phase ends or ctx is cancelled.
func (s *servant) scheduleAlarms(ctx context.Context, f *fleet.Fleet[*tenant]) {
	rng, end := s.rng("alarms"), max(s.cfg.Calm, time.Duration(s.cfg.Plan.Safety))
	for s.sleep(between(rng, time.Millisecond, 150*time.Millisecond)) && ctx.Err() == nil && s.cfg.Journal.Now() < end {
		s.schedule(ctx, f, rng)
	}
}

func (s *servant) schedule(ctx context.Context, f *fleet.Fleet[*tenant], rng *rand.Rand) {
	ctx, cancel := context.WithTimeout(ctx, s.ttl())
	defer cancel()
	name := sleeperPrefix + strconv.Itoa(int(s.cfg.Journal.Now()/sleeperPeriod)*sleepersPerPeriod+rng.IntN(sleepersPerPeriod))
	due := time.Now().Add(time.Duration(rng.Int64N(int64(5 * s.ttl())))).Truncate(time.Millisecond)
	var served *tenant
	err := f.Do(ctx, name, func(_ context.Context, t *tenant) error {
		served = t
		return t.save(2 * uint64(due.UnixMilli()))
	})
	if err == nil {
		served.recordAlarm(history.Scheduled, due)
	}
}
