package route

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/outcome"
	"example.com/tenure/internal/spare"
)

// A Store is a [tenure.Store] over a Router. Nodes and clients embed it, and
// nothing else of the Router then shows.
type Store struct{ router *Router }

// Acquire implements [tenure.Store].
func (v Store) Acquire(ctx context.Context, req tenure.AcquireRequest) []tenure.Result {
	if err := v.admit(req.Owner); err != nil {
		return slices.Repeat([]tenure.Result{{Err: err}}, len(req.Asks))
	}
	commands, waits := fsm.Acquires(req)
	return v.router.route(ctx, Batch{commands, waits})
}

// Release implements [tenure.Store]. It is not sent again once it may have been
// applied. Where it also forgets, the two are invalid, applied or of unknown
// outcome as one.
func (v Store) Release(ctx context.Context, req tenure.ReleaseRequest) []tenure.Result {
	commands, at := fsm.Releases(req)
	all := v.router.route(ctx, Batch{Commands: commands})
	for i, place := range at { // A place is never before its index.
		all[i] = all[place]
	}
	return all[:len(at)]
}

// Forget implements [tenure.Store]. After an attempt of unknown outcome it is
// lost only if the key's record shows that nothing was forgotten.
func (v Store) Forget(ctx context.Context, req tenure.ForgetRequest) []tenure.Result {
	return v.router.route(ctx, Batch{Commands: fsm.Forgets(req)})
}

// An Endpoint is where a batch can be sent: the node itself while it leads, or a
// connection to the leader or to a node that passes it on.
//
// Its answer has a result for each command. A result that is unavailable and
// not maybe applied is definite: the command can be sent again at will.
type Endpoint interface {
	// Lease blocks until there is an answer or ctx ends. The caller owns the results and reuses
	// them. It also reuses b, so Lease may keep b after it returns only if ctx is cancelled.
	Lease(ctx context.Context, b Batch) []tenure.Result
}

// A Router sends a batch to the leader, wherever that is, until every command
// has an answer or ctx ends. It sends again what surely was not applied, and
// what may have been where a repeat gives the same answer: everything but a
// release, and the forget that goes with one, which must not be applied alone.
type Router struct {
	// Endpoint returns where to send the next attempt, or why there is nowhere.
	Endpoint func(ctx context.Context) (Endpoint, error)
	Clock    tenure.Clock
	// Largest returns the largest TTL that the cluster grants, as far as it is
	// known here; the leader and the state machine have the last word.
	Largest func() time.Duration
	// Done is closed when the node or client that this is a part of has stopped,
	// and Stopped says why: then no attempt is made any more.
	Done    <-chan struct{}
	Stopped func() error
	// Single is to make one attempt, whatever comes of it.
	Single bool
	// Self is the node or client whose requests the router sends; see [Of].
	Self tenure.Store
	// Lifeline is nil if the store offers none.
	Lifeline *Lifeline
	// Pool has the connections of a client, and is nil on a node.
	Pool *Pool

	embedding atomic.Pointer[Embedding]
}

// Of returns the router of a node or a client, or nil. A store that wraps one of them has none,
// because its own methods would be bypassed.
func Of(store tenure.Store) *Router {
	routed, ok := store.(interface{ routes() *Router })
	if !ok || routed.routes().Self != store {
		return nil
	}
	return routed.routes()
}

// Store returns the store that sends its requests with r.
func (r *Router) Store() Store { return Store{r} }

// route blocks until every command has its result.
func (r *Router) route(ctx context.Context, b Batch) []tenure.Result {
	if r.Single {
		return r.Once(ctx, b)
	}
	c := r.begin(b)
	if len(c.open) > 0 {
		c.try(ctx, len(c.open))
	}
	return c.retry(ctx)
}

// retry repeats what the first attempt has left open, and returns all results.
func (c *routing) retry(ctx context.Context) []tenure.Result {
	for attempt := 0; len(c.open) > 0; attempt++ {
		if err := c.BackOff(ctx, attempt); err != nil {
			c.giveUp(err)
		} else if c.probe(ctx) {
			c.try(ctx, len(c.open))
		}
	}
	return c.results
}

// Once makes one attempt.
func (r *Router) Once(ctx context.Context, b Batch) []tenure.Result {
	c := r.begin(b)
	if len(c.open) > 0 {
		c.try(ctx, len(c.open))
	}
	c.giveUp(ctx.Err())
	return c.results
}

func (r *Router) begin(b Batch) routing {
	n := len(b.Commands)
	c := routing{Router: r, batch: b, results: make([]tenure.Result, n), open: make([]int, 0, n), maybe: make([]bool, n), since: r.Clock.Now()}
	c.checkAll()
	return c
}

// A routing is one call of route.
type routing struct {
	*Router
	batch   Batch
	results []tenure.Result
	open    []int  // commands without an answer
	maybe   []bool // commands that an earlier attempt may have got applied
	since   time.Duration
	last    error // what the newest attempt said
}

// checkAll answers the invalid commands; they are not sent, nor is what goes as
// one with them.
func (c *routing) checkAll() {
	largest := c.Largest()
	for i := 0; i < len(c.batch.Commands); {
		end := c.batch.unit(i)
		err := c.batch.checkUnit(i, end, largest)
		for ; i < end; i++ {
			c.results[i].Err = err
			if err == nil {
				c.open = append(c.open, i)
			}
		}
	}
}

// probeAbove is the largest number of renewals that is retried without a probe.
const probeAbove = 32

// probe reports whether to retry the open commands. For many renewals it first sends
// one of them. Renewals pile up while there is no leader, and resending them all after
// every backoff would take the CPU that the election needs.
func (c *routing) probe(ctx context.Context) bool {
	open := len(c.open)
	if open <= probeAbove || c.batch.Commands[c.open[0]].Kind != fsm.Renew {
		return true
	}
	c.try(ctx, 1)
	return len(c.open) < open
}

// try makes one attempt for the first count open commands.
func (c *routing) try(ctx context.Context, count int) {
	to, err := c.Endpoint(ctx)
	if err != nil {
		if ctx.Err() == nil || c.last == nil { // else it was the call's end, which says nothing
			c.last = err
		}
		return
	}
	attempt := c.batch.pick(c.open[:count])
	if attempt.Waits != nil {
		attempt.Waits = c.waitsLeft(attempt.Waits)
	}
	results := attempt.sendTo(ctx, to)
	still := c.open[:0]
	for n, i := range c.open[:count] {
		if c.batch.unit(i) > i+1 { // its release is the next that is open
			agree(c.batch.Commands[i].Key, &results[n], &results[n+1])
		}
		if !c.settle(i, results[n]) {
			still = append(still, i)
		}
	}
	c.open = append(still, c.open[count:]...)
	spare.Results.Free(results)
}

// waitsLeft takes the time that this call has spent already off the waits.
func (c *routing) waitsLeft(waits []time.Duration) []time.Duration {
	spent := c.Clock.Now() - c.since
	left := make([]time.Duration, len(waits))
	for i, wait := range waits {
		left[i] = max(wait-spent, 0)
	}
	return left
}

// settle takes the result of command i, unless another attempt has to be made
// for it, and reports whether it did.
func (c *routing) settle(i int, result tenure.Result) bool {
	if result.Err == nil { // before the allocation that errors.As causes
		c.results[i] = result
		return true
	}
	var unavailable *tenure.UnavailableError
	switch {
	case errors.As(result.Err, &unavailable):
		c.last = result.Err
		c.maybe[i] = c.maybe[i] || unavailable.MaybeApplied
		if !unavailable.MaybeApplied || !c.batch.releases(i) {
			return false
		}
	case c.maybe[i]:
		sent := &c.batch.Commands[i]
		result.Err = outcome.AfterUnknown(sent.Kind.String(), sent.Key, sent.Epoch, result.Err)
	}
	c.results[i] = result
	return true
}

// releases reports whether command i is a release or the forget that goes with
// one.
func (b Batch) releases(i int) bool {
	return b.Commands[i].Kind == fsm.Release || b.unit(i) > i+1
}

// giveUp answers all that is open when the call ended.
func (c *routing) giveUp(cause error) {
	reason := "no response before the call was cancelled or timed out"
	if c.last != nil {
		reason = c.last.Error()
		var u *tenure.UnavailableError
		if errors.As(c.last, &u) {
			reason = u.Reason
			if u.Err != nil && !errors.Is(u.Err, cause) {
				reason += ": " + u.Err.Error()
			}
		}
	}
	for _, i := range c.open {
		c.results[i].Err = &tenure.UnavailableError{Key: c.batch.Commands[i].Key, MaybeApplied: c.maybe[i], Reason: reason, Err: cause}
	}
	c.open = nil
}

// Back-off between attempts: doubled each time, with full jitter, so that the
// callers of a lost leader don't come back in step.
const (
	backOffFirst = 10 * time.Millisecond
	backOffMost  = 100 * time.Millisecond
)

// BackOff waits before the next attempt, or returns why there is none.
func (r *Router) BackOff(ctx context.Context, attempt int) error {
	d := min(backOffFirst<<min(attempt, 10), backOffMost)
	select {
	case <-time.After(d/2 + rand.N(d)):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-r.Done:
		return fmt.Errorf("%w: %w", tenure.ErrStopped, r.Stopped())
	}
}
