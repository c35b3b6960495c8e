package ways

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/lock"
)

var errClosed = errors.New("the gate is closed")

type takeLease func(context.Context, *Candidate) (*holder.Lease, error)

// leased owns a lease until its gate closes.
func leased(take takeLease, gateOf func(*holder.Lease) Gate) Contender {
	return func(ctx context.Context, c *Candidate) error {
		lease, err := take(ctx, c)
		if err != nil {
			return err
		}
		defer lease.Release(ctx)
		return c.Own(ctx, gateOf(lease))
	}
}

// keepLease does not release a lease whose gate has closed, so that a renewal or a permit can reopen it.
func keepLease(ctx context.Context, c *Candidate) error {
	lease, err := c.holder.AcquireWait(ctx, c.Key, holder.Presence)
	if err != nil {
		return err
	}
	for ; ctx.Err() == nil && lease.Err() == nil; sleep(ctx, checkInterval) {
		err = c.Own(ctx, lease.AssertHeld)
	}
	return err
}

func acquire(options ...holder.Option) takeLease {
	return func(ctx context.Context, c *Candidate) (*holder.Lease, error) {
		return c.holder.Acquire(ctx, c.Key, options...)
	}
}

func acquireWait(ctx context.Context, c *Candidate) (*holder.Lease, error) {
	return c.holder.AcquireWait(ctx, c.Key)
}

func acquireMany(ctx context.Context, c *Candidate) (*holder.Lease, error) {
	acquired := c.holder.AcquireMany(ctx, []string{c.Key})[0]
	return acquired.Lease, acquired.Err
}

func adopt(ctx context.Context, c *Candidate) (*holder.Lease, error) {
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	ask := tenure.Ask{Key: c.Key, RequestID: rand.Text(), TTL: holder.DefaultTTL}
	result := c.Cluster.Acquire(ctx, tenure.AcquireRequest{Owner: c.holder.Owner(), Asks: []tenure.Ask{ask}})[0]
	if result.Err != nil {
		return nil, result.Err
	}
	adopted := c.holder.Adopt(ctx, []tenure.Tenure{{Key: c.Key, Epoch: result.Grant.Record.Epoch}})[0]
	return adopted.Lease, adopted.Err
}

func collect(ctx context.Context, c *Candidate) (*holder.Lease, error) {
	giver := c.newHolder(c.Cluster)
	defer closeHolder(giver)
	lease, err := giver.AcquireWait(ctx, c.Key)
	if err != nil {
		return nil, err
	}
	next := c.holder.Successor()
	_ = lease.ReleaseTo(ctx, next) // After a failure, Collect waits in the queue.
	return c.holder.Collect(ctx, c.Key, next.RequestID)
}

func assertHeld(l *holder.Lease) Gate { return l.AssertHeld }

func leaseContext(l *holder.Lease) Gate { return l.Context().Err }

func withContext(l *holder.Lease) Gate {
	ctx, _ := l.WithContext(context.Background()) // The release cancels it.
	return ctx.Err
}

func do(l *holder.Lease) Gate {
	return func() error { return l.Do(context.Background(), context.Context.Err) }
}

func remaining(l *holder.Lease) Gate {
	return func() error {
		if l.Remaining() == 0 {
			return errClosed
		}
		return nil
	}
}

type takeLock func(*lock.Locks, context.Context, string, ...lock.Option) (context.Context, func(), error)

// locked owns a lock until check fails for the lock's context.
func locked(take takeLock, check func(context.Context) error, options ...lock.Option) Contender {
	return func(ctx context.Context, c *Candidate) error {
		locked, unlock, err := take(c.Locks, ctx, c.Key, options...)
		if err != nil {
			return err
		}
		defer unlock()
		return c.Own(ctx, func() error { return check(locked) })
	}
}

func held(locked context.Context) error {
	_, err := lock.Held(locked)
	return err
}

func leaseHeld(locked context.Context) error { return lock.Lease(locked).AssertHeld() }

func campaign(ctx context.Context, c *Candidate) error {
	return c.Locks.Campaign(ctx, c.Key, func(leading context.Context) error { return c.Own(ctx, leading.Err) })
}

// onWrapper gives contend a holder that cannot see the type of the replica's client.
func onWrapper(contend Contender) Contender {
	return func(ctx context.Context, c *Candidate) error {
		return c.withHolderOn(ctx, struct{ tenure.Store }{c.Cluster}, contend)
	}
}

// onDialed gives contend a new client of the replica's node, as a program outside the fleet has.
func onDialed(contend Contender) Contender {
	return func(ctx context.Context, c *Candidate) error {
		dialed, err := client.Dial(client.Config{Addrs: []string{c.Addr}, Network: c.Network})
		if err != nil {
			return err
		}
		defer dialed.Close()
		// A client stays with its first cluster, and an acquire retries while that cluster is unavailable.
		// The program therefore restarts unless it gets the key soon.
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		restart := time.AfterFunc(CallTimeout, cancel)
		outside := *c
		outside.Cluster = dialed
		outside.acquired = restart.Stop
		return outside.withHolderOn(ctx, dialed, contend)
	}
}

// onService gives contend the result of [service.Replica.Locks].
func onService(contend Contender) Contender {
	return func(ctx context.Context, c *Candidate) error {
		changed := *c
		changed.Locks = c.service.Locks()
		return contend(ctx, &changed)
	}
}

func (c Candidate) withHolderOn(ctx context.Context, store tenure.Store, contend Contender) error {
	c.holder = c.newHolder(store)
	defer closeHolder(c.holder)
	c.Locks = lock.New(c.holder)
	return contend(ctx, &c)
}

func (r Replica) newHolder(store tenure.Store) *holder.Holder {
	h, err := holder.New(holder.Config{Store: store, Replica: r.Name, Clock: r.Clock})
	if err != nil {
		panic(err) // The configuration is valid.
	}
	return h
}

func closeHolder(h *holder.Holder) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = h.Close(ctx) // Otherwise its leases expire.
}
