package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"example.com/tenure/bench/contender"
	"example.com/tenure/bench/internal/replica"
)

// alarms measures alarms of sleeping tenants of the notes service on files: their lateness,
// and the rate of many that are due together while other tenants get requests.
func (b *Bench) alarms(ctx context.Context) error {
	s, err := b.startNotes(ctx, "alarms", b.Cycle)
	if err != nil {
		return err
	}
	defer s.kill()
	schedule := func(tenant int, due time.Time) error {
		_, err := fetch(ctx, http.MethodPut, fmt.Sprintf("http://%s/notes/t%d/due", s.replicas[tenant%3].Addr, tenant), fmt.Sprint(due.UnixMicro()))
		return err
	}
	asleep := func() error { return s.await(ctx, func(u replica.Usage) bool { return u.Open == 0 }) }

	few, first := 20*b.Trials, time.Now().Add(2*b.Cycle+3*time.Second)
	if err := inParallel(few, func(i int) error { return schedule(i, first.Add(time.Duration(i)*20*time.Millisecond)) }); err != nil {
		return err
	}
	lateness, err := s.awaitAlarms(ctx, few)
	if err != nil {
		return err
	}
	b.Results.Add("alarms/lateness/p99", contender.Tenure, "ms", milliseconds(quantile(lateness, 0.99)))

	// The baseline wakes each tenant with a write, as an alarm does.
	many := b.Million / 10
	write := func(i int) error { return s.request(ctx, http.MethodPut, fmt.Sprintf("t%d/note", i)) }
	if err := errors.Join(inParallel(many, write), asleep()); err != nil {
		return err
	}
	began := time.Now()
	if err := errors.Join(inParallel(many, write), asleep()); err != nil {
		return err
	}
	took := time.Since(began) - b.Cycle
	midnight := time.Now().Add(2*took + 2*b.Cycle + 3*time.Second)
	if err := errors.Join(inParallel(many, func(i int) error { return schedule(i, midnight) }), asleep()); err != nil {
		return err
	}
	if time.Now().After(midnight) {
		return errors.New("inconclusive: the alarms were due before all were scheduled")
	}
	time.Sleep(time.Until(midnight))
	requests := make(chan outcome, 1)
	go func() {
		requests <- offer(regularRate/2, took, func() error {
			return s.request(ctx, http.MethodPut, fmt.Sprintf("regular%d/note", rand.IntN(regularTenants)))
		})
	}()
	if lateness, err = s.awaitAlarms(ctx, many); err != nil {
		return err
	}
	last := lateness[len(lateness)-1]
	b.Results.Add("alarms/together", contender.Tenure, "1/s", float64(many)/last.Seconds())
	b.Results.Add("alarms/together/vs-wakes", contender.Tenure, "times", took.Seconds()/last.Seconds())
	b.Results.Add("alarms/together/failed-requests", contender.Tenure, "%", (<-requests).failedPercent)
	return nil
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
