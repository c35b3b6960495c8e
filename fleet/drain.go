package fleet

import (
	"context"
	"fmt"
	"math"
	"time"
)

// Drain hands every tenant over to the other replicas, and returns when this one
// has none. Requests are answered all the time: here, or by passing them on.
// Close the fleet after it, when no more requests come.
//
// Where no other replica can take them, the tenants are given up: they are
// served again when one comes. While others warm up for them Drain waits, until none has
// gone over for longer than a Warm may take: the rest are given up then. One whose Open, Close
// or requests hang is waited for until its lease has expired, and it can be served elsewhere.
// When ctx ends Drain returns its error, and what is left goes with Close.
//
// An [OnDemand] tenant that has been idle for a minute is closed instead of moved.
func (f *Fleet[T]) Drain(ctx context.Context) error {
	if f.demand != nil {
		f.sleepUnused(ctx)
	}
	f.leave()
	defer f.markDrained()
	patience := time.NewTimer(f.cfg.Patience)
	defer patience.Stop()
	dismissed := -1 // the value of f.opens when all tenants were last given up
	for least, fell := math.MaxInt, time.Now(); ; {
		f.mu.Lock()
		left, changed, opens := len(f.taking)+len(f.openTenants), f.nextChange(""), f.opens
		if len(f.expiring) >= left && f.allExpired() { // nothing more can be done for them here
			left = 0
		}
		alone := !f.table.AnyTarget(f.me)
		f.mu.Unlock()
		if left == 0 {
			return nil
		}
		if left < least {
			least, fell = left, time.Now()
			patience.Reset(f.cfg.Patience)
		}
		if alone && opens != dismissed {
			dismissed = opens
			f.giveUpAll()
		}
		select {
		case <-changed:
		case <-patience.C:
			if !f.awaited() || time.Since(fell) >= f.cfg.moveTime()+f.cfg.Patience { // nobody plans, or nobody follows the plan, or no Warm succeeds
				f.giveUpAll()
			}
			patience.Reset(f.cfg.Patience)
		case <-f.life.Done():
			return ErrClosed
		case <-ctx.Done():
			return fmt.Errorf("drain: %d tenants are still on this replica: %w", left, ctx.Err())
		}
	}
}

// allExpired reports whether every lease that could not be released has expired.
// The caller holds the lock.
func (f *Fleet[T]) allExpired() bool {
	now := time.Now()
	for _, free := range f.expiring {
		if now.Before(free) {
			return false
		}
	}
	return true
}

// leave tells the others that this replica leaves. It doesn't wait. From now on
// it takes no tenant, also before any table says so.
func (f *Fleet[T]) leave() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.leaves() {
		return
	}
	f.leftAt = time.Now()
	f.startLeaving()
	signal(f.reannounce)
	f.table.MarkLeaving(f.me)
	f.leaveQueues()
	f.changedAll()
}

// leaves reports whether the replica has begun to leave.
func (f *Fleet[T]) leaves() bool { return f.leaving.Err() != nil }

// awaited reports whether another replica is to take a tenant of this one over, and may be
// warming up for it.
func (f *Fleet[T]) awaited() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for name := range f.openTenants {
		if to, _ := f.table.Tenant(name).Proposed(); to != nil && f.table.Takes(to) {
			return true
		}
	}
	return false
}

// giveUpAll closes and releases what is here, for whoever takes it.
func (f *Fleet[T]) giveUpAll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, p := range f.openTenants {
		f.giveUp(p, nil)
	}
}
