package service

import (
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/holder"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/lock"
)

const (
	storeTimeout  = 20 * time.Second // of Bind, Probe and similar short operations
	sweepInterval = 24 * time.Hour
	sweepRetry    = 10 * time.Minute // after a failure, or while another replica sweeps
)

var errStoreChanged = errors.New("the cluster's record of the fleet's store has changed")

// watchBinding fails the replica when the fleet adopts another store. That requires all
// replicas to have left, but this one may have been paused.
func (r *Replica) watchBinding() {
	for r.alive.Err() == nil {
		if err := r.store.WatchBinding(r.alive, r.cluster, r.name); err != nil {
			sleep(r.alive, time.Second)
			continue
		}
		if err := r.bindAgain(); err != nil {
			r.fail(fmt.Errorf("%w: --store %s: %w", errStoreChanged, r.storeName(), err))
		}
	}
}

// bindAgain outlasts the wait of a recovered cluster, which may have lost the record.
func (r *Replica) bindAgain() error {
	for {
		ctx, cancel := context.WithTimeout(r.alive, storeTimeout)
		err := r.store.Bind(ctx, r.cluster, r.name)
		cancel()
		waiting := errors.Is(err, tenure.ErrHeld) || errors.Is(err, tenure.ErrUnavailable)
		if !r.member.Recoverable || !waiting || !sleep(r.alive, time.Second) {
			return err
		}
	}
}

// A sweeper lets one replica sweep the store daily. The store keeps the time of the
// last sweep, so restarts neither repeat nor postpone it.
type sweeper struct {
	store  *durable.Store
	key    string // of the lock
	holder holder.Config
}

func (s sweeper) run(ctx context.Context) {
	for {
		wait, err := s.untilDue(ctx)
		if err == nil && wait <= 0 {
			wait, err = sweepRetry, withLock(ctx, s.holder, s.key, s.sweep)
		}
		if err != nil && ctx.Err() == nil && !errors.Is(err, tenure.ErrHeld) {
			s.holder.Logger.Warn("cannot sweep the store; leftover objects remain", "error", err)
		}
		if err != nil {
			wait = sweepRetry
		}
		if !sleep(ctx, wait) {
			return
		}
	}
}

func (s sweeper) untilDue(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	last, err := s.store.LastSweep(ctx)
	if time.Until(last) > sweepInterval { // written with a wrong clock
		return 0, err
	}
	return time.Until(last.Add(sweepInterval)), err
}

// choreHolder configures a holder for work that one replica does for the whole fleet.
func (r *Replica) choreHolder() holder.Config {
	return holder.Config{Store: r.cluster, Replica: r.options.ID, TTL: r.options.TTL, Logger: logqueue.New(r.partLog), DisableLifeline: true}
}

// withLock calls f under a lock, unless another replica has it.
func withLock(ctx context.Context, cfg holder.Config, key string, f func(locked context.Context) error) error {
	h, err := holder.New(cfg)
	if err != nil {
		return err
	}
	defer func() { // it releases the lock, which otherwise expires
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = h.Close(ctx)
	}()
	locked, _, err := lock.New(h).TryLock(ctx, key)
	if err != nil {
		return err
	}
	return f(locked)
}

func (s sweeper) sweep(locked context.Context) error {
	if wait, err := s.untilDue(locked); err != nil || wait > 0 { // another replica has just finished
		return err
	}
	cluster, _ := s.holder.Store.(durable.Cluster) // Compact refuses nil
	if err := s.store.Compact(locked, cluster); err != nil && locked.Err() == nil {
		s.holder.Logger.Warn("cannot compact sleeping tenants; their expired data remains", "error", err)
	}
	return s.store.Sweep(locked)
}
