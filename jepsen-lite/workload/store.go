package workload

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// A recorder wraps a holder's store, and records one operation per key. It records a request
// before sending it, and a response before returning it. It blocks while the process is paused.
type recorder struct {
	process *Process
	late    delayer
}

// call sends and records a batch. asks are the invocations, still without their IDs.
func (r *recorder) call(ctx context.Context, asks []history.Event, send func(context.Context) []tenure.Result) []tenure.Result {
	p := r.process
	sent, reading := p.cfg.Journal.Now(), p.cfg.Clock.Now() // any later delay counts as transit time
	ctx, cancel := r.delay(ctx, asks)
	defer cancel()
	if !p.pass() {
		return refuse(len(asks))
	}
	for i := range asks {
		if !r.tells(&asks[i]) {
			continue
		}
		asks[i].Kind, asks[i].ID = history.Invoke, p.cfg.Journal.NextID()
		p.record(asks[i])
	}
	results := send(ctx)
	if !p.pass() {
		return refuse(len(asks))
	}
	for i, result := range results {
		if asks[i].ID == 0 {
			continue
		}
		p.record(completion(asks[i], result))
		mine := strings.HasPrefix(asks[i].Owner, p.cfg.Name+"/") // excludes a planner that creates a record
		if result.Err == nil && mine && (asks[i].F == history.Acquire || asks[i].F == history.Renew) {
			r.recordHold(asks[i], result.Grant, sent, reading)
		}
	}
	return results
}

// tells reports whether a request belongs in the history. Of a fleet's keys, only the tenants'
// do. The others are forgotten automatically, which the checkers do not model.
func (r *recorder) tells(ask *history.Event) bool {
	return !strings.HasPrefix(ask.Key, plan.FleetName+"/") || strings.HasPrefix(ask.Key, plan.TenantPrefix) && !strings.HasPrefix(ask.Key, plan.TenantPrefix+guestPrefix)
}

func refuse(n int) []tenure.Result {
	out := make([]tenure.Result, n)
	for i := range out {
		out[i].Err = &tenure.UnavailableError{MaybeApplied: true, Reason: "no answer", Err: errDead}
	}
	return out
}

// completion returns the event for a response.
func completion(ask history.Event, r tenure.Result) history.Event {
	e := history.Event{Kind: history.OK, ID: ask.ID, Key: ask.Key, F: ask.F}
	if r.Err == nil {
		g := r.Grant
		e.Epoch, e.TTL, e.Index, e.Forgotten = g.Record.Epoch, g.TTL, g.Index, g.Record.ForgottenAtEpoch
		if ask.F == history.Release || ask.F == history.Forget {
			e.Index = 0 // that of the tenure's last grant, not of this command
		}
		return e
	}
	e.Kind, e.Msg = history.Fail, r.Err.Error()
	var held *tenure.HeldError
	var lost *tenure.LostError
	var unavailable *tenure.UnavailableError
	// Unavailable first: it may have any other error as its cause.
	switch {
	case errors.As(r.Err, &unavailable) && unavailable.MaybeApplied:
		e.Kind, e.Err = history.Info, history.Unavailable
	case errors.As(r.Err, &unavailable):
		e.Err = history.Unavailable
	case errors.As(r.Err, &held):
		e.Err, e.Holder, e.Epoch, e.Held = history.Held, held.Record.Owner, held.Record.Epoch, held.Record.Held
	case errors.As(r.Err, &lost):
		e.Err, e.Holder, e.Epoch, e.Held = history.Lost, lost.Record.Owner, lost.Record.Epoch, lost.Record.Held
	case errors.Is(r.Err, tenure.ErrInvalid):
		e.Err = history.Invalid
	default:
		e.Kind, e.Err = history.Info, history.Unavailable
	}
	return e
}

// recordHold records a grant's fence. It computes the fence independently of the holder.
func (r *recorder) recordHold(ask history.Event, g tenure.Grant, sent, reading time.Duration) {
	p := r.process
	lasts := min(ask.TTL, g.TTL)
	margin := time.Duration(p.cfg.Plan.Margin)
	if lasts > p.ttl() { // a longer TTL allows more drift
		margin = time.Duration(float64(margin) * float64(lasts) / float64(p.ttl()))
	}
	until := reading + lasts - margin
	e := history.Event{
		Kind: history.Hold, Key: ask.Key, Owner: ask.Owner, Epoch: g.Record.Epoch, Index: g.Index,
		Sent: sent, Reading: p.cfg.Clock.Now(), Until: until,
	}
	now := p.cfg.Journal.Now()
	left, ever := p.cfg.Clock.After(until)
	if left == 0 && ever {
		return // the round trip used up the grant, so no gate opens
	}
	if ever {
		e.Fence = now + left
	}
	r.late.granted(e)
	p.record(e)
}

// Acquire implements tenure.Store.
func (r *recorder) Acquire(ctx context.Context, req tenure.AcquireRequest) []tenure.Result {
	asks := make([]history.Event, len(req.Asks))
	for i, a := range req.Asks {
		asks[i] = history.Event{F: history.Acquire, Key: a.Key, Owner: req.Owner, Req: a.RequestID, TTL: a.TTL, Wait: a.Wait, Forget: a.OneOff || a.Unrecorded}
	}
	return r.call(ctx, asks, func(ctx context.Context) []tenure.Result { return r.process.cfg.Store.Acquire(ctx, req) })
}

// Renew implements tenure.Store.
func (r *recorder) Renew(ctx context.Context, req tenure.RenewRequest) []tenure.Result {
	asks := make([]history.Event, len(req.Renewals))
	for i, n := range req.Renewals {
		asks[i] = history.Event{F: history.Renew, Key: n.Key, Owner: req.Owner, Epoch: n.Epoch, TTL: n.TTL}
	}
	return r.call(ctx, asks, func(ctx context.Context) []tenure.Result { return r.process.cfg.Store.Renew(ctx, req) })
}

// Release implements tenure.Store.
func (r *recorder) Release(ctx context.Context, req tenure.ReleaseRequest) []tenure.Result {
	asks := make([]history.Event, len(req.Endings))
	for i, e := range req.Endings {
		asks[i] = history.Event{F: history.Release, Key: e.Key, Owner: req.Owner, Epoch: e.Epoch, Req: e.RequestID, Forget: req.Forget}
		if next := e.Successor; next.Owner != "" {
			asks[i].Next, asks[i].Req, asks[i].TTL = next.Owner, next.RequestID, next.TTL
		}
	}
	return r.call(ctx, asks, func(ctx context.Context) []tenure.Result { return r.process.cfg.Store.Release(ctx, req) })
}

// Forget implements tenure.Store.
func (r *recorder) Forget(ctx context.Context, req tenure.ForgetRequest) []tenure.Result {
	asks := make([]history.Event, len(req.Tenures))
	for i, t := range req.Tenures {
		asks[i] = history.Event{F: history.Forget, Key: t.Key, Owner: req.Owner, Epoch: t.Epoch}
	}
	return r.call(ctx, asks, func(ctx context.Context) []tenure.Result { return r.process.cfg.Store.Forget(ctx, req) })
}

const (
	delayOne = 5 // one in this many grants is renewed late
	// mostDelayed is the largest batch of renewals that may be delayed. A larger one would affect
	// too many keys.
	mostDelayed = 4
)

// A delayer delays some renewals until shortly before the previous grant's fence, as a pause
// would. Their responses then arrive when the gate is about to close. It delays one request at a
// time, because the holder makes few concurrent calls and the others must not wait.
type delayer struct {
	mu    sync.Mutex
	busy  bool
	grant map[string]history.Event // each key's newest grant
}

func (d *delayer) granted(hold history.Event) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.grant == nil {
		d.grant = make(map[string]history.Event)
	}
	d.grant[hold.Key] = hold
}

// wait returns how long to delay a request. After a delayed request, the caller must call done.
func (d *delayer) wait(asks []history.Event, now time.Duration) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(asks) > mostDelayed || d.busy {
		return 0
	}
	wait := time.Duration(-1)
	for _, ask := range asks {
		grant := d.grant[ask.Key]
		if ask.F != history.Renew || grant.Epoch != ask.Epoch || grant.Fence == 0 || grant.Index%delayOne != 0 {
			return 0
		}
		// A twelfth of what was usable is left.
		if w := grant.Fence - (grant.Fence-grant.Sent)/12 - now; wait < 0 || w < wait {
			wait = w
		}
	}
	d.busy = wait > 0
	return max(wait, 0)
}

func (d *delayer) done() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.busy = false
}

// delay may delay a request. It returns the context for sending it, because a request in transit
// arrives even if its caller has given up.
func (r *recorder) delay(ctx context.Context, asks []history.Event) (context.Context, context.CancelFunc) {
	wait := r.late.wait(asks, r.process.cfg.Journal.Now())
	if wait == 0 {
		return ctx, func() {}
	}
	defer r.late.done()
	nemesis.Sleep(r.process.ctx, wait)
	return context.WithTimeout(r.process.ctx, r.process.ttl())
}
