package fleet

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/tenanterr"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// This file has the requests that follow the last random fault.

// leaveUnattended schedules work, crashes all replicas, and sends no request until the work
// is overdue. A request could wake a key whose timer was lost.
func (q *requests) leaveUnattended(ctx context.Context, a *Arena, p *plan.Plan) error {
	q.quarantineEnds = time.Now().Add(state.FirstQuarantine)
	q.recovered(ctx, time.Duration(p.Available))
	q.fleet.asking.Wait()
	t := newAimer(a, p).newAttempt(history.Unattended, nil)
	if t.may(plan.KillHolder) && ctx.Err() == nil {
		_, err := t.inject(ctx, plan.Fault{Kind: plan.KillHolder, Targets: names(q.fleet.replicas)})
		if err = errors.Join(err, t.finish(ctx)); err != nil {
			return err
		}
	}
	q.quarantineEnds = time.Now().Add(state.FirstQuarantine)
	// The checker decides when the work is overdue, because stalls and quarantines postpone that.
	for limit := q.cfg.Delay + time.Duration(p.Available); ctx.Err() == nil; {
		q.cfg.Logf("waiting %v without requests for the scheduled work to run", limit)
		for end := q.rec.now() + limit - q.rec.stalled(); q.rec.now() < end+q.rec.stalled()+silence && nemesis.Sleep(ctx, retryWait); {
		}
		var quarantined atomic.Bool
		q.within(ctx, time.Duration(p.Available), "read", func(ctx context.Context, r Replica, key string) error {
			err := q.readOnce(ctx, r, key)
			quarantined.CompareAndSwap(false, isQuarantined(err))
			return err
		})
		if !quarantined.Load() || time.Now().After(q.quarantineEnds.Add(limit)) {
			break
		}
	}
	return nil
}

func isQuarantined(err error) bool {
	return err != nil && strings.Contains(err.Error(), tenanterr.ErrQuarantined.Error())
}

// recovered waits until each key has taken a write, for as long as that may
// take and a little longer: what comes too late must be seen to come.
func (q *requests) recovered(ctx context.Context, bound time.Duration) {
	q.within(ctx, bound+bound/4, "write", func(ctx context.Context, r Replica, key string) error {
		_, err := q.put(ctx, "end", r, key)
		return err
	})
}

func (q *requests) readOnce(ctx context.Context, r Replica, key string) error {
	_, err := q.list(ctx, "end", r, key)
	return err
}

// within repeats a request for each key until it succeeds, for at most d. The checkers
// judge what fails. Injected kills can quarantine a healthy tenant, so d restarts with
// each such refusal until quarantineEnds.
func (q *requests) within(ctx context.Context, d time.Duration, verb string, do func(context.Context, Replica, string) error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer q.fleet.waiting("a "+verb+" of every key after the last fault", d)()
	start, timeout := time.Now(), time.AfterFunc(d, cancel)
	defer timeout.Stop()
	// One that hangs must leave time for others.
	once := min(q.cfg.Timeout, d/time.Duration(2*len(q.fleet.replicas)))
	for i, err := range q.eachKey(ctx, func(ctx context.Context, r Replica, key string) error {
		ctx, cancel := context.WithTimeout(ctx, once)
		defer cancel()
		err := do(ctx, r, key)
		if isQuarantined(err) && time.Now().Before(q.quarantineEnds) {
			timeout.Reset(d)
		}
		return err
	}) {
		if err != nil {
			q.rec.write(history.Event{Kind: history.Note, Key: q.cfg.Keys[i], Msg: fmt.Sprintf("given up after %v: %s %v", time.Since(start).Round(time.Second), verb, err)})
		}
	}
}

// eachKey does something for all keys at the same time, for each through one
// replica after the other until it succeeds or ctx ends, and returns what it
// came to for each key. What is not supported is not tried again.
func (q *requests) eachKey(ctx context.Context, do func(context.Context, Replica, string) error) []error {
	errs := make([]error, len(q.cfg.Keys))
	var keys sync.WaitGroup
	for i, key := range q.cfg.Keys {
		keys.Go(func() {
			for try := 0; ; try++ { // keys that start at one replica make it a better target
				r := q.fleet.replicas[try%len(q.fleet.replicas)]
				err := do(ctx, r, key)
				if err == nil {
					return
				}
				if errors.Is(err, errors.ErrUnsupported) || !nemesis.Sleep(ctx, retryWait) {
					errs[i] = fmt.Errorf("%s through %s: %w", key, r.Name, err)
					return
				}
			}
		})
	}
	keys.Wait()
	return errs
}
