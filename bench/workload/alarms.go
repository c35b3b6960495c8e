package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/bench/contender"
	"example.com/tenure/bench/internal/laps"
	"example.com/tenure/bench/internal/replica"
)

// alarms measures alarms of the notes service on files: the lateness for sleeping tenants,
// the commits of postponing one, and the rate of many that are due together.
func (b *Bench) alarms(ctx context.Context) error {
	s, err := b.startNotes(ctx, "alarms", replica.Spec{Idle: b.Cycle})
	if err != nil {
		return err
	}
	defer s.kill()
	for _, measure := range []func(context.Context, notesService) error{b.alarmLateness, b.alarmPostponing, b.alarmBurst} {
		if err := measure(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

func (s notesService) schedule(ctx context.Context, tenant int, due time.Time) error {
	_, err := fetch(ctx, http.MethodPut, fmt.Sprintf("http://%s/notes/t%d/due", s.replicas[tenant%3].Addr, tenant), fmt.Sprint(due.UnixMicro()))
	return err
}

func (s notesService) awaitAsleep(ctx context.Context) error {
	return s.await(ctx, func(u replica.Usage) bool { return u.Open == 0 })
}

// alarmLateness has 50 alarms fall due per second.
func (b *Bench) alarmLateness(ctx context.Context, s notesService) error {
	n, first := 50*b.Trials, time.Now().Add(3*b.Cycle+3*time.Second)
	err := inParallel(n, func(i int) error { return s.schedule(ctx, i, first.Add(time.Duration(i)*20*time.Millisecond)) })
	if err := errors.Join(err, s.sleepUntil(ctx, first)); err != nil {
		return err
	}
	lateness, err := s.awaitAlarms(ctx, n)
	if err != nil {
		return err
	}
	b.Results.Add("alarms/lateness/p50", contender.Tenure, "ms", milliseconds(laps.Quantile(lateness, 0.5)))
	b.Results.Add("alarms/lateness/p99", contender.Tenure, "ms", milliseconds(laps.Quantile(lateness, 0.99)))
	return nil
}

// sleepUntil fails unless all tenants are asleep before their alarms are due.
func (s notesService) sleepUntil(ctx context.Context, due time.Time) error {
	if err := s.awaitAsleep(ctx); err != nil {
		return err
	}
	if late := time.Since(due); late > 0 {
		return fmt.Errorf("inconclusive: the alarms were due %v before all tenants were asleep", late)
	}
	time.Sleep(time.Until(due))
	return nil
}

// alarmPostponing counts all commits of the cluster, including renewals, while one caller
// keeps postponing an alarm.
func (b *Bench) alarmPostponing(ctx context.Context, s notesService) error {
	postpone := func() error { return s.schedule(ctx, 0, time.Now().Add(24*time.Hour)) }
	err := postpone()
	before, errBefore := scrape(ctx, "tenure_commit_index", s.nodes[0])
	n := 100 * b.Trials
	for i := 0; i < n && err == nil; i++ {
		err = postpone()
	}
	after, errAfter := scrape(ctx, "tenure_commit_index", s.nodes[0])
	if err := errors.Join(errBefore, err, errAfter); err != nil {
		return err
	}
	b.Results.Add("alarms/postpone/commits", contender.Tenure, "per operation", (after-before)/float64(n))
	return nil
}

// alarmBurst has all alarms fall due together while other tenants get requests. The baseline
// wakes a tenth as many tenants with a write, as an alarm does, before and after the burst.
func (b *Bench) alarmBurst(ctx context.Context, s notesService) error {
	const sampleShare = 10
	n := b.Million / 10
	// wake returns the time that calls for all tenants would take, including their closes.
	wake := func(name string, call func(tenant int) error) (time.Duration, error) {
		before, errBefore := s.usage()
		began := time.Now()
		err := errors.Join(errBefore, b.profileReplicas("alarms-"+name, s.replicas), inParallel(n/sampleShare, call), s.awaitAsleep(ctx))
		took := sampleShare * (time.Since(began) - b.Cycle)
		after, errAfter := s.usage()
		b.logf("alarms: %s: %.0f tenants per second", name, float64(n)/took.Seconds())
		b.Results.Add("alarms/"+name, contender.Tenure, "1/s", float64(n)/took.Seconds())
		b.Results.Add("alarms/"+name+"/replica-cpu", contender.Tenure, "µs", float64((after.CPU-before.CPU).Microseconds())/float64(n/sampleShare))
		return took, errors.Join(err, errAfter)
	}
	write := func(i int) error { return s.request(ctx, http.MethodPut, fmt.Sprintf("sample%d/note", i)) }
	creating, errCreate := wake("creations", write)
	wakingBefore, err := wake("wakes", write)
	if err := errors.Join(errCreate, err); err != nil {
		return err
	}
	midnight := time.Now().Add(creating*3/2 + 2*b.Cycle + 3*time.Second)
	b.logf("alarms: %d are due in %v", n, time.Until(midnight).Round(time.Second))
	if err := inParallel(n, func(i int) error {
		if err := s.schedule(ctx, i, midnight); err != nil {
			b.logf("alarms: repeating a request: %v", err)
			return s.schedule(ctx, i, midnight)
		}
		return nil
	}); err != nil {
		return err
	}
	b.logf("alarms: all are scheduled, with %v left", time.Until(midnight).Round(time.Second))
	if err := errors.Join(s.sleepUntil(ctx, midnight), b.profileReplicas("alarms-together", s.replicas)); err != nil {
		return err
	}
	before, errBefore := s.usage()
	burst, over := context.WithCancel(ctx)
	defer over()
	failed := make(chan float64, 1)
	go func() { failed <- s.offerWrites(ctx, burst.Done()) }()
	lateness, err := s.awaitAlarms(ctx, n)
	after, errAfter := s.usage()
	over()
	if err != nil || errBefore != nil || errAfter != nil {
		return errors.Join(errBefore, err, errAfter)
	}
	last := lateness[len(lateness)-1]
	b.Results.Add("alarms/together", contender.Tenure, "1/s", float64(n)/last.Seconds())
	b.Results.Add("alarms/together/replica-cpu", contender.Tenure, "µs", float64((after.CPU-before.CPU).Microseconds())/float64(n))
	b.Results.Add("alarms/together/failed-requests", contender.Tenure, "%", <-failed)
	if err := s.awaitAsleep(ctx); err != nil {
		return err
	}
	wakingAfter, err := wake("wakes", write)
	if err == nil {
		b.Results.Add("alarms/together/vs-wakes", contender.Tenure, "times", (wakingBefore+wakingAfter).Seconds()/2/last.Seconds())
	}
	return err
}

// offerWrites sends 100 writes per second to a few tenants until stop is closed, and returns
// the percentage that failed.
func (s notesService) offerWrites(ctx context.Context, stop <-chan struct{}) float64 {
	var failed atomic.Int64
	var requests sync.WaitGroup
	for began, sent := time.Now(), 1; ; sent++ {
		requests.Go(func() {
			if s.request(ctx, http.MethodPut, fmt.Sprintf("regular%d/note", rand.IntN(regularTenants))) != nil {
				failed.Add(1)
			}
		})
		select {
		case <-time.After(time.Until(began.Add(time.Duration(sent) * 10 * time.Millisecond))):
		case <-stop:
			requests.Wait()
			return 100 * float64(failed.Load()) / float64(sent)
		}
	}
}

// awaitAlarms returns the sorted lateness of the next n alarms.
func (s notesService) awaitAlarms(ctx context.Context, n int) (all []time.Duration, _ error) {
	for ; len(all) < n && ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		for _, p := range s.replicas {
			lateness, err := p.Lateness()
			if err != nil {
				return nil, err
			}
			all = append(all, lateness...)
		}
	}
	slices.Sort(all)
	return all, ctx.Err()
}
