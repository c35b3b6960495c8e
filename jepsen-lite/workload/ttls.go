package workload

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"time"

	"example.com/tenure"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// A changer competes for one key as a separate owner, without a holder, and requests a different
// TTL each time. A shorter TTL must change nothing, and a longer one must apply from then on.
// Holders cannot test that, because their TTL is constant.
type changer struct {
	*Process
	key, owner string
	rng        *rand.Rand
	asks       int
	lasts      time.Duration // the effective TTL, which never shrinks
}

// changeTTLs makes the process contend for the keys whose TTLs change.
func (p *Process) changeTTLs() {
	for _, key := range p.cfg.Plan.KeysOf(plan.TTLs) {
		c := &changer{Process: p, key: key, owner: p.holder.Owner() + "+" + key, rng: p.rng(key)}
		p.work.Go(c.run)
	}
	p.work.Go(p.nudge)
}

// nudge renews the holder's leases with other TTLs, without the holder's knowledge. Its fences
// must remain safe.
func (p *Process) nudge() {
	rng := p.rng("nudge")
	for p.sleep(between(rng, 10*time.Millisecond, p.ttl())) {
		l, ok := p.holder.Lookup(plan.KeyName(rng.IntN(p.cfg.Plan.Keys)))
		if !ok {
			continue
		}
		ctx, cancel := context.WithTimeout(p.ctx, p.ttl())
		p.store.Renew(ctx, tenure.RenewRequest{Owner: l.Owner(), Renewals: []tenure.Renewal{{Key: l.Key(), Epoch: l.Epoch(), TTL: otherTTL(rng, p.ttl())}}})
		cancel()
	}
}

// otherTTL returns a random TTL from 0.5 to 1.5 times the usual one, and often the minimum. It
// never returns the usual TTL, which identifies the holder's own renewals. An even shorter TTL
// might not tolerate the plan's clock jumps.
func otherTTL(rng *rand.Rand, usual time.Duration) time.Duration {
	shortest := max((usual / 2).Truncate(time.Millisecond), tenure.MinTTL)
	if rng.IntN(3) == 0 {
		return shortest
	}
	ttl := between(rng, shortest, 3*usual/2).Truncate(time.Millisecond)
	if ttl == usual {
		ttl += time.Millisecond
	}
	return ttl
}

func (c *changer) run() {
	for c.sleep(between(c.rng, 5*time.Millisecond, 80*time.Millisecond)) {
		c.asks++
		c.lasts = 0
		id := strconv.Itoa(c.asks)
		r := c.acquire(id)
		var unavailable *tenure.UnavailableError
		switch {
		case r.Err == nil:
			c.keep(id, r.Grant.Record.Epoch)
		case errors.As(r.Err, &unavailable) && unavailable.MaybeApplied:
			c.release(tenure.Ending{Key: c.key, RequestID: id})
		}
	}
}

// keep renews a tenure, by its epoch or by repeating its acquire, until it is lost or has lasted
// long enough. Sometimes it then omits the release.
func (c *changer) keep(id string, epoch uint64) {
	for n := c.rng.IntN(15); n > 0; n-- {
		if !c.sleep(between(c.rng, time.Millisecond, c.lasts/3)) {
			return
		}
		var r tenure.Result
		if c.rng.IntN(4) == 0 {
			r = c.acquire(id)
		} else {
			r = c.renew(epoch)
		}
		if errors.Is(r.Err, tenure.ErrLost) {
			return
		}
	}
	if c.rng.IntN(3) > 0 {
		c.release(tenure.Ending{Key: c.key, Epoch: epoch})
		return
	}
	c.record(history.Event{Kind: history.Stop, Key: c.key, Owner: c.owner, Epoch: epoch, Msg: "left to expire"})
}

func (c *changer) acquire(id string) tenure.Result {
	ask := tenure.Ask{Key: c.key, RequestID: id, TTL: otherTTL(c.rng, c.ttl())}
	if c.rng.IntN(3) == 0 {
		ask.Wait = between(c.rng, 10*time.Millisecond, c.ttl())
	}
	return c.ask(func(ctx context.Context) []tenure.Result {
		return c.store.Acquire(ctx, tenure.AcquireRequest{Owner: c.owner, Asks: []tenure.Ask{ask}})
	})
}

func (c *changer) renew(epoch uint64) tenure.Result {
	renewal := tenure.Renewal{Key: c.key, Epoch: epoch, TTL: otherTTL(c.rng, c.ttl())}
	return c.ask(func(ctx context.Context) []tenure.Result {
		return c.store.Renew(ctx, tenure.RenewRequest{Owner: c.owner, Renewals: []tenure.Renewal{renewal}})
	})
}

// release releases a tenure, including one that an acquire with an unknown outcome may have
// started. It tries once, and otherwise lets the lease expire.
func (c *changer) release(of tenure.Ending) {
	c.ask(func(ctx context.Context) []tenure.Result {
		return c.store.Release(ctx, tenure.ReleaseRequest{Owner: c.owner, Endings: []tenure.Ending{of}})
	})
}

// ask sends a single request with a timeout.
func (c *changer) ask(send func(ctx context.Context) []tenure.Result) tenure.Result {
	ctx, cancel := context.WithTimeout(c.ctx, 2*c.ttl())
	defer cancel()
	r := send(ctx)[0]
	c.lasts = max(c.lasts, r.Grant.TTL)
	return r
}
