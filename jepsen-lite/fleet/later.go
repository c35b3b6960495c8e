package fleet

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// findLostWork looks for scheduled work that a takeover has lost. It must precede the final
// restart of all replicas, which can repair such a loss.
func (q *requests) findLostWork(ctx context.Context, a *Arena, p *plan.Plan) error {
	m := newAimer(a, p)
	if !q.awaitWork(ctx, m, q.fleet.replicas, q.rec.now()-q.cfg.Delay) || !slices.Contains(p.Aimed, plan.Crash) {
		return nil
	}
	err := m.run(ctx, history.LeftDown)
	if errors.Is(err, errNotOwner) || errors.As(err, new(*unservedError)) {
		q.rec.untested("work that is pending when its owner stays down: %v", err)
	} else if err != nil && ctx.Err() == nil {
		return err
	}
	return nil
}

// leftDown kills an owner with pending work, and does not restart it until the work has run.
func (q *requests) leftDown(ctx context.Context, t *attempt) error {
	exclusive := t.workload.stalled(ctx, t) // without epochs, only refusals show that the victim is an owner
	t.noteEpochs()
	if _, err := t.inject(ctx, plan.Fault{Kind: plan.KillHolder, Targets: []string{t.victim.Name}}); err != nil {
		return err
	}
	wasOwner := t.traits.epochs || len(exclusive) > 0 || len(t.workload.stalled(ctx, t)) > 0
	if err := t.takeOver(ctx, t.keys, t.limit); err != nil {
		return err
	}
	if complete := q.awaitWork(ctx, t.aimer, t.others, t.rec.now()); complete && !wasOwner && t.cfg.Delay <= t.limit {
		return errNotOwner // another replica may be the one that runs the work
	}
	return nil
}

// awaitWork reads every key until it has the work that was acknowledged by a time, and
// reports whether all have it. Otherwise the last read is late enough for the checker to
// require that work.
func (q *requests) awaitWork(ctx context.Context, m *aimer, through []Replica, acknowledgedBy time.Duration) bool {
	limit := max(0, acknowledgedBy+q.cfg.Delay-q.rec.now()) + m.limit + silence
	defer q.fleet.waiting("the scheduled work to run", limit)()
	end := q.rec.now() + limit - q.rec.stalled()
	for keys := slices.Clone(q.cfg.Keys); ; {
		overdue := q.rec.now() > end+q.rec.stalled()
		persistAll(ctx, q.read, keys, through, m.ttl, m.ttl)
		keys = slices.DeleteFunc(keys, func(key string) bool { return q.scheduled.hasRun(key, acknowledgedBy) })
		if len(keys) == 0 || overdue || !nemesis.Sleep(ctx, m.ttl/4) {
			return len(keys) == 0
		}
	}
}

// A workLog compares each key's acknowledged work with its latest read. It is safe for concurrent use.
type workLog struct {
	mu   sync.Mutex
	keys map[string]keyWork
}

type keyWork struct {
	acknowledged []scheduledWork
	ran          history.Set
}

type scheduledWork struct {
	value uint64
	at    time.Duration
}

func (w *workLog) update(key string, change func(*keyWork)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.keys == nil {
		w.keys = make(map[string]keyWork)
	}
	work := w.keys[key]
	change(&work)
	w.keys[key] = work
}

func (w *workLog) acknowledge(key string, value uint64, at time.Duration) {
	w.update(key, func(k *keyWork) { k.acknowledged = append(k.acknowledged, scheduledWork{value, at}) })
}

func (w *workLog) read(key string, values history.Set) {
	w.update(key, func(k *keyWork) { k.ran = values })
}

// hasRun reports whether the key's latest read had all work that was acknowledged by a time.
func (w *workLog) hasRun(key string, by time.Duration) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	work := w.keys[key]
	return !slices.ContainsFunc(work.acknowledged, func(s scheduledWork) bool { return s.at <= by && !work.ran.Has(s.value) })
}
