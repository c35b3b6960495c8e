package seats

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/internal/httpapi"
)

// probes use keys without permits and without a margin. They note the fence of every grant.
type probes struct {
	storeLab
	ctx    context.Context
	cancel context.CancelFunc
	work   sync.WaitGroup
	keys   []string // Each of these must get a grant.

	mu     sync.Mutex
	fences map[tenure.Tenure]time.Time

	swaps []swap // The store's lock guards this field.
}

// A swap is a replacement of the recorded cluster. All epochs of earlier clusters are below base.
type swap struct {
	at   time.Time
	base uint64
}

// probes calls onWrite after each write of the record, with the store's lock held.
func (l storeLab) probes(onWrite func(record)) *probes {
	p := &probes{storeLab: l, fences: make(map[tenure.Tenure]time.Time)}
	p.ctx, p.cancel = context.WithCancel(l.Context())
	cluster := l.store.record().ClusterID
	l.store.set(func() {
		l.store.onSwap = func(_ string, next record, applied bool) error {
			if applied && next.ClusterID != cluster {
				cluster = next.ClusterID
				p.swaps = append(p.swaps, swap{time.Now(), next.HighestEpoch})
			}
			if applied && onWrite != nil {
				onWrite(next)
			}
			return nil
		}
	})
	return p
}

func (p *probes) stop() {
	p.cancel()
	p.work.Wait()
}

// dial returns a client outside the fleet.
func (p *probes) dial(replicas ...*replica) *client.Client {
	var addrs []string
	for _, r := range replicas {
		addrs = append(addrs, r.cfg.Node.Advertise)
	}
	outside, err := client.Dial(client.Config{Addrs: addrs, Network: p.net.Host("outside")})
	p.must(err)
	p.work.Go(func() {
		<-p.ctx.Done()
		outside.Close()
	})
	return outside
}

func (p *probes) holder(store tenure.Store, ttl time.Duration) *holder.Holder {
	h, err := holder.New(holder.Config{Store: store, Replica: "user", TTL: ttl, Clock: tenure.MonotonicClock()})
	p.must(err)
	p.work.Go(func() {
		<-p.ctx.Done()
		h.Close(p.ctx)
	})
	return h
}

func (p *probes) lease(store tenure.Store, key string, ttl time.Duration) *holder.Lease {
	ctx, cancel := context.WithTimeout(p.ctx, 10*time.Second)
	defer cancel()
	lease, err := p.holder(store, ttl).Acquire(ctx, key, holder.OneOff, holder.Presence)
	p.must(err)
	return lease
}

func acquire(ctx context.Context, store tenure.Store, owner, key string, ttl time.Duration) tenure.Result {
	return store.Acquire(ctx, tenure.AcquireRequest{Owner: owner, Asks: []tenure.Ask{{Key: key, RequestID: "r", TTL: ttl}}})[0]
}

func renewal(g tenure.Grant, ttl time.Duration) tenure.RenewRequest {
	return tenure.RenewRequest{Owner: g.Record.Owner, Renewals: []tenure.Renewal{{Key: g.Record.Key, Epoch: g.Record.Epoch, TTL: ttl}}}
}

func (p *probes) noteFence(key string, epoch uint64, fence time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if id := (tenure.Tenure{Key: key, Epoch: epoch}); fence.After(p.fences[id]) {
		p.fences[id] = fence
	}
}

// repeatRequest sends a request about twice per second. Its fence counts from the granted TTL.
func (p *probes) repeatRequest(key string, send func(context.Context) tenure.Result) {
	p.keys = append(p.keys, key)
	p.work.Go(func() {
		for ; p.ctx.Err() == nil; sleep(p.ctx, 430*time.Millisecond) {
			ctx, cancel := context.WithTimeout(p.ctx, 300*time.Millisecond)
			sent := time.Now()
			if r := send(ctx); r.Err == nil {
				p.noteFence(key, r.Grant.Record.Epoch, sent.Add(r.Grant.TTL))
			}
			cancel()
		}
	})
}

// repeatLease takes a lease and releases it, about once per second.
func (p *probes) repeatLease(key string, take func(context.Context) (*holder.Lease, error)) {
	p.keys = append(p.keys, key)
	p.work.Go(func() {
		for ; p.ctx.Err() == nil; sleep(p.ctx, time.Second) {
			ctx, cancel := context.WithTimeout(p.ctx, 10*time.Second)
			if lease, err := take(ctx); err == nil {
				p.noteFence(key, lease.Epoch(), time.Now().Add(lease.Remaining()))
				lease.Release(ctx)
			}
			cancel()
		}
	})
}

// startRequests uses one key for each kind of request whose response moves a fence.
func (p *probes) startRequests(voters []*replica) {
	const largest = DefaultLargestTTL
	outside := p.dial(voters...)
	renew := func(store tenure.Store, key string, first, later time.Duration) {
		r := acquire(p.ctx, store, "o", key, first)
		p.must(r.Err)
		p.repeatRequest(key, func(ctx context.Context) tenure.Result { return store.Renew(ctx, renewal(r.Grant, later))[0] })
	}
	for _, ttl := range []time.Duration{time.Second, largest} {
		renew(outside, fmt.Sprint("outside ", ttl), ttl, ttl)
	}
	renew(voters[1].Client(), "own client", holder.DefaultTTL, holder.DefaultTTL)
	renew(outside, "shorter renewal", largest, time.Second)
	p.repeatRequest("app/order/12", func(ctx context.Context) tenure.Result { return acquire(ctx, outside, "o", "app/order/12", largest) })
	web := p.operator(voters[2])
	p.repeatRequest("http", func(ctx context.Context) tenure.Result {
		g, err := web.Acquire(ctx, httpapi.AcquireRequest{Key: "http", Owner: "o", RequestID: "r", TTLMillis: largest.Milliseconds()})
		return tenure.Result{Err: err, Grant: tenure.Grant{Record: tenure.Record{Epoch: uint64(g.Record.Epoch)}, TTL: largest}}
	})
}

// startHandOvers passes keys from a holder with permits, whose requests are exempt, to one without.
func (p *probes) startHandOvers(voters []*replica) {
	outside := p.dial(voters...)
	giver := p.holder(voters[0].Client(), 0)
	taker := p.holder(outside, DefaultLargestTTL)
	p.repeatLease("waiter", func(ctx context.Context) (*holder.Lease, error) {
		if lease, err := giver.Acquire(ctx, "waiter"); err == nil {
			p.work.Go(func() {
				sleep(p.ctx, 3*time.Second)
				lease.Release(p.ctx)
			})
		}
		return taker.AcquireWait(ctx, "waiter")
	})
	p.repeatLease("successor", func(ctx context.Context) (*holder.Lease, error) {
		lease, err := giver.Acquire(ctx, "successor")
		if err != nil {
			return nil, err
		}
		next := taker.Successor()
		if err := lease.ReleaseTo(ctx, next); err != nil {
			return nil, err
		}
		return taker.Collect(ctx, "successor", next.RequestID)
	})
	p.repeatLease("adopted", func(ctx context.Context) (*holder.Lease, error) {
		ask := tenure.Ask{Key: "adopted", RequestID: rand.Text(), TTL: time.Second}
		r := outside.Acquire(ctx, tenure.AcquireRequest{Owner: taker.Owner(), Asks: []tenure.Ask{ask}})[0]
		if r.Err != nil {
			return nil, r.Err
		}
		adopted := taker.Adopt(ctx, []tenure.Tenure{{Key: ask.Key, Epoch: r.Grant.Record.Epoch}})[0]
		return adopted.Lease, adopted.Err
	})
}

// start begins all probes, and returns once each has had a grant.
func (p *probes) start(voters []*replica) {
	p.startRequests(voters)
	p.startHandOvers(voters)
	p.until(10*time.Second, "each probe has had a grant", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		granted := make(map[string]bool)
		for id := range p.fences {
			granted[id.Key] = true
		}
		return !slices.ContainsFunc(p.keys, func(key string) bool { return !granted[key] })
	})
	p.forgetOwnKeys()
}

// check stops the probes. It fails if a fence lasts beyond the limit for its cluster's replacement.
func (p *probes) check(limit func(swap) time.Time) {
	p.Helper()
	p.stop()
	var swaps []swap
	p.store.set(func() { swaps = slices.Clone(p.swaps) })
	if len(swaps) == 0 {
		p.Fatal("the cluster was not replaced")
	}
	var late error
	for id, fence := range p.fences {
		i := slices.IndexFunc(swaps, func(s swap) bool { return id.Epoch < s.base })
		if i >= 0 && fence.After(limit(swaps[i])) {
			late = errors.Join(late, fmt.Errorf("%s: a fence outlasts its cluster by %v", id.Key, fence.Sub(limit(swaps[i]))))
		}
	}
	p.must(late)
}
