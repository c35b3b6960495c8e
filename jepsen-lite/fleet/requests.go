package fleet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// requests is the [workload] of a service whose clients write and read keys.
type requests struct {
	cfg   *Config
	rec   *recorder
	fleet *supervisor

	values    *counter
	scheduled workLog

	lists, epochs, readEpochs, exclusive bool // see [traits]

	quarantineEnds time.Time // when a first quarantine from before the last heal is over
}

func newRequests(fleet *supervisor) workload {
	return &requests{cfg: fleet.cfg, rec: fleet.rec, fleet: fleet, values: newCounter()}
}

func (*requests) started(Replica) {}
func (*requests) close()          {}

func (q *requests) keys() []string              { return q.cfg.Keys }
func (q *requests) keyIn(message []byte) string { return q.values.keyIn(message) }

func (q *requests) valuesIn(message []byte) []uint64 { return q.values.valuesIn(message) }

func (q *requests) traits() traits {
	return traits{lists: q.lists, epochs: q.epochs, readEpochs: q.readEpochs, owners: q.rec.owner() != "", exclusive: q.exclusive, listens: true, paced: true}
}

func (q *requests) study(ctx context.Context) error {
	if err := q.checkContract(ctx); err != nil {
		return err
	}
	// This also connects replicas that only forward to each other.
	refusals := 0
	for _, r := range q.fleet.replicas {
		ack, err := q.probe(r)
		q.exclusive = q.exclusive || ack.Owner != ""
		if err != nil && !errors.Is(err, context.DeadlineExceeded) {
			refusals++
		}
	}
	q.exclusive = q.exclusive || refusals == len(q.fleet.replicas)-1
	return nil
}

func (q *requests) describe(terms *history.Terms) {
	if q.cfg.Model != history.ModelSet {
		terms.Model, terms.Delay, terms.Once = q.cfg.Model, q.cfg.Delay, q.cfg.Once
	}
	if q.epochs {
		terms.Tells = append(terms.Tells, history.TellsEpochs)
	}
	if q.lists {
		terms.Tells = append(terms.Tells, history.TellsData)
	}
	switch {
	case !q.epochs:
		q.rec.untested("single ownership: writes report no epoch, a number that rises with each new owner (a fencing token). Name its header or field with --epoch, or set Ack.Epoch")
	case q.lists && !q.readEpochs:
		q.rec.untested("single ownership for reads: they report no epoch. Report it as for writes")
	}
	if !q.lists {
		q.rec.untested("lost writes: there is no read. Use --read or implement Read")
	}
	switch {
	case q.cfg.Model == history.ModelRegister:
		q.rec.untested("a missing epoch check in the store: in a register, an old owner's late write looks like a slow request. Use the model set or counter")
	case q.cfg.Model == history.ModelCounter:
		q.rec.untested("a write that is applied twice, after writes with unknown outcomes: in a counter, each of them explains one. Use the model set, or --refused or ErrRefused to have fewer")
	case q.cfg.Model == history.ModelLater && q.cfg.Delay == 0:
		q.rec.untested("work that runs early: there is no delay. Use --delay or Config.Delay")
	}
}

func (q *requests) carry(ctx context.Context, a *Arena, p *plan.Plan) error {
	if err := a.runScenarios(ctx, p); err != nil {
		return err
	}
	quiet := background(ctx, func(ctx context.Context) { q.load(ctx, p.Seed) })
	defer quiet()
	if err := a.injectRandomFaults(ctx, p); err != nil {
		return err
	}
	defer background(ctx, q.rec.watchStalls)()
	if q.cfg.Model == history.ModelLater {
		quiet()
		if err := q.findLostWork(ctx, a, p); err != nil {
			return fmt.Errorf("look for lost work: %w", err)
		}
		if err := q.leaveUnattended(ctx, a, p); err != nil {
			return fmt.Errorf("restart the replicas: %w", err)
		}
	}
	q.rec.write(history.Event{Kind: history.Phase, F: history.PhaseLiveness})
	q.quarantineEnds = time.Now().Add(state.FirstQuarantine)
	q.recovered(ctx, time.Duration(p.Available))
	quiet()
	q.fleet.asking.Wait()
	// All that was acknowledged is still there now that nobody writes.
	if q.lists && ctx.Err() == nil {
		q.within(ctx, time.Duration(p.Available), "read", q.readOnce)
	}
	return q.fleet.awaitSettled(ctx)
}

func (q *requests) play(ctx context.Context, t *attempt) error {
	if t.scenario == history.LeftDown {
		return q.leftDown(ctx, t)
	}
	return scripts[t.scenario](t, ctx)
}

func (q *requests) ownedBy(r Replica, keys []string) []string {
	return slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return q.rec.latest(key).Owner != r.Name })
}

// stalled returns the keys that the other replicas do not serve within a fifth of the
// TTL. A key that moves sooner was not held: its owner had closed it.
func (*requests) stalled(ctx context.Context, t *attempt) []string {
	_, left := persistAll(ctx, t.writeElsewhere, t.keys, t.others, t.ttl/4, t.ttl/5)
	return left
}

func (q *requests) awaitServed(ctx context.Context, m *aimer, keys []string, first Replica) error {
	return q.serve(ctx, m, q.write, keys, first)
}

// serve waits until a request has succeeded for every key. It starts with one replica,
// which then becomes the owner in a service that acquires keys on demand.
func (q *requests) serve(ctx context.Context, m *aimer, do request, keys []string, first Replica) error {
	defer q.fleet.waiting("every key to be served", m.limit)()
	_, keys = persistAll(ctx, do, keys, []Replica{first}, m.ttl, m.ttl/10+retryWait)
	_, keys = persistAll(ctx, do, keys, q.fleet.replicas, m.ttl, m.limit)
	if len(keys) > 0 {
		return &unservedError{keys[0], fmt.Sprintf("no replica responded for %s within %v", keys[0], m.limit)}
	}
	return nil
}

// awaitTakeover waits until the other replicas have acknowledged a write for each key.
func (*requests) awaitTakeover(ctx context.Context, t *attempt, keys []string, limit time.Duration) error {
	done, left := persistAll(ctx, t.writeElsewhere, keys, t.others, t.ttl, limit)
	err := t.noteTakeovers(done)
	if len(left) > 0 {
		return t.unserved(left[0], t.victim, limit)
	}
	return err
}

// watchRivals need not wait, because a second owner shows in the responses immediately.
func (q *requests) watchRivals(context.Context) error {
	if !q.epochs {
		return errNotOwner // so each replica has its turn
	}
	return nil
}

// verify reads every key before a write can hide a loss, and again after a write.
func (q *requests) verify(ctx context.Context, m *aimer, keys []string, first Replica) error {
	for _, do := range []request{q.read, q.write, q.read} {
		if err := q.serve(ctx, m, do, keys, first); err != nil {
			return err
		}
	}
	return nil
}
