package holder

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/congestion"
	"example.com/tenure/internal/linger"
	"example.com/tenure/internal/permit"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/spare"
)

// sendRenewals sends every renewal that is due, in batches of leases that have
// equally long to wait for an answer. It is called with the lock held.
func (h *Holder) sendRenewals(now time.Duration) {
	var batches []renewalBatch // nearly always one
	until := now
	for taken := 0; h.calls < mostCalls; taken++ {
		l := h.renewals.due(until)
		if l == nil && taken > 0 {
			until = h.advanceTo(now, taken)
			l = h.renewals.due(until)
		}
		if l == nil {
			break
		}
		l.sending = true
		h.catchUp(l, now)
		late := 0
		if now >= l.grantFence {
			late = l.late + 1
		}
		timeout := h.cadence.renewalTimeout(late)
		i := slices.IndexFunc(batches, func(b renewalBatch) bool { return b.timeout == timeout })
		if i < 0 {
			i = len(batches)
			batches = append(batches, renewalBatch{timeout, make([]*Lease, 0, min(len(h.leases), worthwhileBatch))})
		}
		batches[i].leases = append(batches[i].leases, l)
		if len(batches[i].leases) == mostInRequest {
			h.startRenewal(batches[i].leases, timeout)
			batches = slices.Delete(batches, i, i+1)
		}
	}
	for _, batch := range batches {
		h.startRenewal(batch.leases, batch.timeout)
	}
}

// A renewalBatch has leases whose renewals have the same timeout.
type renewalBatch struct {
	timeout time.Duration
	leases  []*Lease
}

const (
	// requestCost is the number of renewals that a saved request is worth.
	requestCost = 256
	// worthwhileBatch is the size at which a batch takes no more renewals along.
	worthwhileBatch = 4 * requestCost
)

// advanceTo returns the time up to which renewals are sent now, when so many have been taken. A
// small batch takes the next beat's renewals along, unless renewing them early costs more than
// their request. A holder with few leases thus soon renews all of them together.
func (h *Holder) advanceTo(now time.Duration, taken int) time.Duration {
	if len(h.renewals.moments) == 0 {
		return now
	}
	next := h.renewals.moments[0]
	earliest := next.at - h.cadence.period*requestCost/time.Duration(max(next.left, 2*requestCost))
	if now < earliest || taken+next.left > worthwhileBatch || slices.ContainsFunc(next.marks, isRetry) {
		return now
	}
	return next.at
}

// isRetry reports whether a mark ends the pause after a failed renewal.
func isRetry(m *mark) bool { return m != nil && m.lease.failures > 0 }

func (h *Holder) startRenewal(batch []*Lease, timeout time.Duration) {
	h.calls++
	h.running.Go(func() { h.renew(batch, timeout) })
}

func (h *Holder) renewRequest(batch []*Lease) tenure.RenewRequest {
	req := tenure.RenewRequest{Owner: h.owner, Renewals: spare.Renewals.Make(len(batch))}
	for i, l := range batch {
		req.Renewals[i] = tenure.Renewal{Key: l.key, Epoch: l.epoch, TTL: h.cadence.ttl}
	}
	return req
}

// renew sends one batch and takes in the answers.
func (h *Holder) renew(batch []*Lease, timeout time.Duration) {
	req := h.renewRequest(batch)
	ctx, cancel := h.attempt(h.life, timeout)
	defer cancel()
	sentAt := h.clock.Now()
	renewed := h.callRenew(ctx, req)
	h.settle(batch, renewed, sentAt)
}

// callRenew takes the cheaper way through the store's router, if it has one.
func (h *Holder) callRenew(ctx context.Context, req tenure.RenewRequest) route.Renewed {
	router := route.Of(h.store)
	if router == nil {
		return route.Renewed{Results: h.store.Renew(ctx, req)}
	}
	defer spare.Renewals.Free(req.Renewals) // unlike another store, a router never keeps them
	return router.Renew(ctx, req)
}

// renewalResult returns the granted TTL or the error for l, which is the nth lease of its batch.
func (h *Holder) renewalResult(renewed route.Renewed, n int, l *Lease) (time.Duration, error) {
	if renewed.All {
		return h.cadence.ttl, nil
	}
	result := resultAt(renewed.Results, n)
	if result.Err == nil && !l.named(result.Grant.Record) {
		return 0, l.misnamed(result.Grant.Record)
	}
	return result.Grant.TTL, result.Err
}

// settle takes in the answers to a batch that was sent at sentAt.
func (h *Holder) settle(batch []*Lease, renewed route.Renewed, sentAt time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.clock.Now()
	var failed, resumed int
	var lastErr error
	responded := false
	shares := h.sharesInstants()
	var previous *Lease // that was renewed, and is next due at next
	var next time.Duration
	again := make(map[int]time.Duration) // by number of failures: what fails together is retried together
	for i, l := range batch {
		granted, err := h.renewalResult(renewed, i, l)
		responded = responded || err == nil || errors.Is(err, tenure.ErrLost)
		if h.settleOne(l, granted, err, sentAt, now) {
			resumed++
		}
		if l.phase >= ending || l.orphaned != nil {
			continue
		}
		if l.failures == 0 {
			switch {
			case shares && previous == nil:
				next = h.instants.afterRenewal(len(batch), sentAt, now-sentAt-linger.For(len(batch), h.cadence.ttl))
			case !shares && (previous == nil || previous.cohort != l.cohort):
				next = h.cadence.nextRenewal(sentAt)
			}
			previous = l
			h.renewals.set(&l.renewal, next)
			continue
		}
		failed, lastErr = failed+1, err
		if _, ok := again[l.failures]; !ok {
			again[l.failures] = h.cadence.nextTry(now, l.failures)
		}
		h.renewals.set(&l.renewal, again[l.failures])
	}
	h.calls--
	h.nudge()
	if failed > 0 || responded {
		h.logTrouble(failed, lastErr)
	}
	if resumed > 0 {
		h.log.Info("resumed leases", "leases", resumed)
	}
}

// settleOne takes in the answer to one renewal, and reports whether it resumed
// the lease.
func (h *Holder) settleOne(l *Lease, granted time.Duration, err error, sentAt, now time.Duration) (resumed bool) {
	l.sending = false
	if l.quiet != nil {
		close(l.quiet)
		l.quiet = nil
	}
	if l.phase >= ending {
		return false // an answer that comes after the release was called opens nothing
	}
	h.catchUp(l, now)
	switch {
	case err == nil:
		l.failures, l.late = 0, 0
		resumed = h.extend(l, granted, sentAt, now)
	case errors.Is(err, tenure.ErrLost):
		h.lose(l, err)
		return false
	case errors.Is(err, tenure.ErrStopped):
		l.orphaned = err
	default:
		l.failures++
		if sentAt >= l.grantFence {
			l.late++
		}
	}
	h.review(l, now)
	return resumed
}

// extend moves the fence to where a renewal that was sent at sentAt allows it
// to be. If it had passed, that resumes the lease: the epoch is the same, so
// nobody else had the key.
func (h *Holder) extend(l *Lease, granted, sentAt, now time.Duration) (resumed bool) {
	h.figures.renewed(l.grantFence-now, l.granted, now)
	l.granted = max(l.granted, granted)
	l.grantFence = max(l.grantFence, h.cadence.fence(sentAt, granted))
	if now >= l.grantFence {
		l.spent++
	} else {
		l.spent = 0
	}
	return h.moveGate(l, now)
}

// moveGate keeps the gate open for as long as the newest grant and the permit allow, and reports
// whether that resumed the lease.
func (h *Holder) moveGate(l *Lease, now time.Duration) (resumed bool) {
	passed := now >= l.fence
	l.unbindIfPast(now)
	l.fence = max(l.fence, h.permitted(l))
	if now >= l.fence {
		return false
	}
	l.expired = false
	resumed = passed && l.phase == serving
	if resumed && l.options&Presence == 0 && !l.gate.untried.Load() {
		l.gate.untried.Store(true) // before the gate opens, or a pass would be missed
		l.untriedUntil = now + h.cadence.ttl
	}
	l.gate.advance(l.fence)
	if resumed {
		h.figures.resumed++
	}
	return resumed
}

// lose ends a lease whose tenure is over.
func (h *Holder) lose(l *Lease, cause error) {
	h.figures.lost++
	h.endCollection(l)
	if lost, ok := cause.(*tenure.LostError); ok && l.options&permit.Slot != 0 {
		renamed := *lost
		renamed.Key = l.options.userKey(l.key)
		cause = &renamed
	}
	if h.warnings.allow(h.clock.Now()) {
		h.log.Warn("lost a lease", "key", l.options.userKey(l.key), "epoch", l.epoch, "error", cause)
	}
	h.finish(l, l.fencedFor(tenure.LeaseLost, cause))
}

// named reports whether a record is that of this tenure.
func (l *Lease) named(r tenure.Record) bool {
	return r.Key == l.key && r.Owner == l.holder.owner && r.Epoch == l.epoch && r.Held
}

// misnamed is the loss of a lease about which the store answered as if it were
// another.
func (l *Lease) misnamed(r tenure.Record) error {
	return &tenure.LostError{Key: l.key, Owner: l.holder.owner, Epoch: l.epoch, Record: r,
		Reason: fmt.Sprintf("the response to the renewal has key %q, owner %q, epoch %d, held %t", r.Key, r.Owner, r.Epoch, r.Held)}
}

// logTrouble tells when the store stops or starts to answer renewals.
func (h *Holder) logTrouble(failed int, err error) {
	switch {
	case failed > 0 && !h.troubled:
		h.log.Warn("renewals get no answer, trying on", "leases", failed, "error", err, congestion.Field, &h.scheduler)
	case failed == 0 && h.troubled:
		h.log.Info("renewals are answered again")
	}
	h.troubled = failed > 0
}

// finish ends a handle: nothing more is sent about its tenure. It is called
// with the lock held.
func (h *Holder) finish(l *Lease, reason *tenure.FencedError) {
	l.phase = over
	l.gate.shutFor(reason)
	l.unbind()
	h.renewals.remove(&l.renewal)
	h.deadlines.remove(&l.deadline)
	h.roster.remove(l)
	if h.leases[l.key] == l {
		delete(h.leases, l.key)
	}
	close(l.done)
}
