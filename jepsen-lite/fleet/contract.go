package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
)

const (
	startClient   = "start"
	rejectionTime = 5 * time.Second  // for which a starting service may reject a request
	workTime      = 10 * time.Second // for due work to run while there is no fault
	// Every 11th attempt to read a new key is a write instead, because some services cannot
	// read a key before its first write. The number shares no factor with any fleet's size.
	blindWrites = 11
	// One key gets enough values to overflow a page: at least smallPage, and up to
	// largePage if that takes less than a second.
	smallPage, largePage = 101, 1001
)

// A ContractError reports a service that did not behave as configured before any fault.
type ContractError struct {
	Key     string
	Problem string

	used bool // the key held values before the run
}

func (e *ContractError) Error() string {
	return fmt.Sprintf("before any fault, key %s %s", e.Key, e.Problem)
}

// A trial follows one key through the check of the contract.
type trial struct {
	requests *requests
	cfg      *Config
	fleet    *supervisor
	key      string
	through  Replica // the last one that served the key

	prepared, wasEmpty, readable, unreadable bool
	writeEpochs, readEpochs                  bool
	sent, acknowledged                       []uint64
	firstDue                                 time.Time
}

func (q *requests) newTrial(key string) *trial {
	return &trial{requests: q, cfg: q.cfg, fleet: q.fleet, key: key}
}

// checkContract waits until every key is served, and checks that it is empty and fits the model.
func (q *requests) checkContract(ctx context.Context) error {
	err := q.tryKeys(ctx)
	if broken := new(ContractError); !q.cfg.FreshKeys || !errors.As(err, &broken) || !broken.used {
		return err
	}
	old, prefix := q.cfg.Keys, 100_000+rand.IntN(900_000)
	q.cfg.Keys = nil
	q.rec.reset()
	q.values.blocks += 1000 + rand.Uint64N(9000) // so that values are unlikely to repeat those of earlier runs
	for i := range old {
		q.cfg.Keys = append(q.cfg.Keys, fmt.Sprintf("k%d%d", prefix, i+1))
	}
	q.cfg.Logf("the default keys already hold values: using %s to %s", q.cfg.Keys[0], q.cfg.Keys[len(old)-1])
	return q.tryKeys(ctx)
}

func (q *requests) tryKeys(ctx context.Context) error {
	trials := make([]*trial, len(q.cfg.Keys))
	for i, key := range q.cfg.Keys {
		trials[i] = q.newTrial(key)
	}
	// step runs for all keys concurrently, and stops at the first error.
	step := func(what string, do func(*trial, context.Context) error) error {
		limit := q.cfg.Start + q.cfg.Delay
		defer q.fleet.waiting(what, limit)()
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		var all sync.WaitGroup
		var once sync.Once
		var first error
		for _, t := range trials {
			all.Go(func() {
				if err := do(t, ctx); err != nil {
					once.Do(func() { first = err; cancel() })
				}
			})
		}
		all.Wait()
		return first
	}
	for _, s := range []struct {
		what string
		do   func(*trial, context.Context) error
	}{
		{"the service to serve every key", (*trial).inspect}, {"the first write to every key", (*trial).begin},
		{"more writes", (*trial).fill}, {"reads that return the first writes", (*trial).compare},
	} {
		if err := step(s.what, s.do); err != nil {
			return err
		}
	}
	q.lists = !slices.ContainsFunc(trials, func(t *trial) bool { return t.unreadable })
	q.epochs = slices.ContainsFunc(trials, func(t *trial) bool { return t.writeEpochs })
	q.readEpochs = slices.ContainsFunc(trials, func(t *trial) bool { return t.readEpochs })
	switch {
	case !q.lists && q.cfg.Model != history.ModelSet:
		return trials[0].broken("cannot be read, which the model %s needs", q.cfg.Model)
	case !q.lists && !q.epochs:
		return trials[0].broken("has nothing to check: a write must report its epoch, or the key must be readable")
	}
	return nil
}

func (t *trial) broken(format string, args ...any) *ContractError {
	return &ContractError{Key: t.key, Problem: fmt.Sprintf(format, args...)}
}

// errAgain is the result of an attempt that says nothing about the service.
var errAgain = errors.New("no response")

// retry calls do through each replica in turn, starting with the last one that served the key.
func (t *trial) retry(ctx context.Context, verb string, do func(try int, r Replica) error) error {
	first := max(0, slices.IndexFunc(t.fleet.replicas, func(r Replica) bool { return r.Name == t.through.Name }))
	var rejected time.Time
	for try, last := 0, errAgain; ; try++ {
		r := t.fleet.replicas[(first+try)%len(t.fleet.replicas)]
		switch err := do(try, r); {
		case err == nil:
			t.through = r
			return nil
		case errors.As(err, new(*ContractError)):
			return err
		case errors.Is(err, ErrRejected):
			if rejected = cmp.Or(rejected, time.Now()); time.Since(rejected) > rejectionTime {
				return t.broken("had its %s rejected for %v: %v", verb, rejectionTime, err)
			}
			fallthrough
		case err != errAgain && (ctx.Err() == nil || last == errAgain):
			last = fmt.Errorf("through %s: %w", r.Name, err)
		}
		if !nemesis.Sleep(ctx, retryWait) {
			return fmt.Errorf("%s %s %w", verb, t.key, last)
		}
	}
}

// inspect prepares the key and checks that it is empty.
func (t *trial) inspect(ctx context.Context) error {
	preparer, prepares := t.cfg.Adapter.(Preparer)
	return t.retry(ctx, "first request", func(try int, r Replica) error {
		var unprepared error
		if prepares && !t.prepared {
			ctx, cancel := context.WithTimeout(ctx, t.cfg.Timeout)
			defer cancel()
			unprepared = preparer.Setup(ctx, r, t.key)
			t.prepared = unprepared == nil
		}
		if unprepared == nil && try%blindWrites == blindWrites-1 {
			return t.add(ctx, r)
		}
		// The read also follows a failed setup, which a key of an earlier run can cause.
		found, err := t.read(ctx, r)
		switch {
		case t.hasMore(found):
			return t.used(found)
		case unprepared != nil:
			return unprepared
		case err != nil && !t.unreadable:
			return errAgain
		}
		t.wasEmpty = err == nil && len(found) == 0
		return nil
	})
}

func (t *trial) used(found []uint64) error {
	err := t.broken("already holds %s: use an empty store or other keys", abridge(found))
	err.used = true
	return err
}

// begin waits for an acknowledged write.
func (t *trial) begin(ctx context.Context) error {
	err := t.retry(ctx, "write", func(_ int, r Replica) error { return t.add(ctx, r) })
	if err == nil && t.cfg.Model == history.ModelLater {
		if found, _ := t.read(ctx, t.through); len(found) > 0 && t.wasEmpty && time.Now().Before(t.firstDue) {
			return t.broken("returned %s before the delay of %v had passed: a read must return only the work that has run", abridge(found), t.cfg.Delay)
		}
	}
	return err
}

// fill adds the writes that distinguish the models. It stops at the first that fails.
func (t *trial) fill(ctx context.Context) error {
	if t.unreadable {
		return nil
	}
	paged := t.key == t.cfg.Keys[0] && (t.cfg.Model == history.ModelSet || t.cfg.Model == history.ModelLater)
	more := func(n int, took time.Duration) bool {
		return n < 3 || paged && (n < smallPage && took < 5*time.Second || n < largePage && took < time.Second && t.cfg.Model == history.ModelSet)
	}
	for start := time.Now(); more(len(t.acknowledged), time.Since(start)) && t.add(ctx, t.through) == nil; {
	}
	return nil
}

// compare checks a read against the writes. It asks the replica that acknowledged them,
// so that a stale read from another replica is left to the checkers.
func (t *trial) compare(ctx context.Context) error {
	writer, start := t.through, time.Now()
	ran, overdue := 0, start.Add(t.cfg.Delay+workTime)
	return t.retry(ctx, "read", func(_ int, r Replica) error {
		if t.readable && time.Since(start) < time.Second {
			r = writer
		}
		found, err := t.read(ctx, r)
		switch {
		case t.unreadable, err == nil && t.fits(t.cfg.Model, found):
			return nil
		case err != nil && t.readable && t.cfg.Model != history.ModelLater && time.Since(start) > time.Second:
			return nil // the request is right, and the checkers evaluate the outage
		case err != nil && t.readable:
			return errors.New(err.Error()) // no rejection, because the same request has succeeded
		case err != nil:
			return err
		case !t.wasEmpty && t.hasMore(found) && (len(found) > 1 || t.cfg.Model == history.ModelCounter): // one number suggests another model
			return t.used(found)
		case t.cfg.Model == history.ModelLater && time.Now().Before(overdue):
			if len(found) > ran && time.Until(overdue) < workTime { // the service is slow, but not stuck
				ran, overdue = len(found), time.Now().Add(workTime)
			}
			return errAgain
		}
		return t.broken("does not fit the model %s: after %d acknowledged writes of %s, a read returned %s. %s",
			t.cfg.Model, len(t.acknowledged), abridge(t.acknowledged), abridge(found), t.advice(found))
	})
}

// fits reports whether the model explains a read after the trial's writes. It leaves
// duplicates to the checker.
func (t *trial) fits(model string, found []uint64) bool {
	switch single := len(found) == 1; model {
	case history.ModelCounter:
		return single && found[0] >= uint64(len(t.acknowledged)) && found[0] <= uint64(len(t.sent))
	case history.ModelRegister:
		return single && slices.Contains(t.sent, found[0]) && !slices.Contains(t.acknowledged[:len(t.acknowledged)-1], found[0])
	}
	return isSubset(t.acknowledged, found) && isSubset(found, t.sent)
}

// hasMore reports whether a read has data that the trial has not written.
func (t *trial) hasMore(found []uint64) bool {
	if len(found) == 1 && (t.cfg.Model == history.ModelCounter || found[0] == 0) {
		return found[0] > uint64(len(t.sent))
	}
	return !isSubset(found, t.sent)
}

func (t *trial) advice(found []uint64) string {
	for _, model := range []string{history.ModelSet, history.ModelCounter, history.ModelRegister} {
		if t.fits(model, found) {
			return "That fits the model " + model
		}
	}
	switch {
	case len(found) == 1 && (t.cfg.Model == history.ModelCounter || !slices.Contains(t.sent, found[0])):
		return "For the model counter, each write must add 1"
	case !isSubset(found, t.sent):
		return "A read must return only the numbers that were written to this key"
	case t.cfg.Model == history.ModelLater:
		return fmt.Sprintf("The work must run within %v after the delay of %v, and a read must not be paginated", workTime, t.cfg.Delay)
	}
	return "A read must return every acknowledged write. If it is paginated, raise its limit. If the values appear later by design, use the model later. " +
		"Otherwise the service loses writes even without a fault"
}

func (t *trial) add(ctx context.Context, r Replica) error {
	value, due := t.requests.values.next(t.key), time.Now().Add(t.cfg.Delay-10*time.Millisecond)
	ack, err := t.requests.putValue(ctx, startClient, r, t.key, value)
	if !errors.Is(err, ErrRefused) {
		t.sent, t.firstDue = append(t.sent, value), cmp.Or(t.firstDue, due)
	}
	if err == nil {
		t.acknowledged, t.writeEpochs = append(t.acknowledged, value), t.writeEpochs || ack.Epoch != 0
	}
	return err
}

func (t *trial) read(ctx context.Context, r Replica) ([]uint64, error) {
	found, err := t.requests.list(ctx, startClient, r, t.key)
	t.unreadable = errors.Is(err, errors.ErrUnsupported)
	if err != nil {
		return nil, err
	}
	t.readable, t.readEpochs = true, t.readEpochs || found.Epoch != 0
	return found.Values, nil
}

func isSubset(some, all []uint64) bool {
	return len(history.SetOf(some...).Without(history.SetOf(all...), 1)) == 0
}

// abridge formats the first and the last values.
func abridge(values []uint64) string {
	if n := len(values); n > 6 {
		return fmt.Sprintf("[%d %d ... %d] (%d values)", values[0], values[1], values[n-1], n)
	}
	return fmt.Sprint(values)
}
