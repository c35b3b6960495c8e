package service

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/alarm"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
)

const (
	repairInterval = time.Second
	repairRetry    = time.Minute // after a failure, which may have woken many tenants
)

// An alarmRepair makes a fleet's wake hints agree with its store after a recovery. The recovered
// cluster may lack the hints of scheduled jobs, and may still have those of deleted tenants.
// One replica does the work, and then leaves a mark with the cluster's ID.
type alarmRepair struct {
	*Replica
	active   atomic.Bool            // the fleet is on demand, and so has hints
	repaired atomic.Pointer[string] // the ID of a cluster that has the mark
}

// pending returns the ID of a recovered cluster that may still need the repair, or "".
func (a *alarmRepair) pending() string {
	cluster := a.member.Lineage()
	repaired := a.repaired.Load()
	if !a.active.Load() || len(cluster.Predecessors) == 0 || repaired != nil && *repaired == cluster.ClusterID {
		return ""
	}
	return cluster.ClusterID
}

// guardOpen keeps an outdated hint from creating a deleted tenant again before the repair.
func guardOpen[T any](a *alarmRepair, cfg *fleet.Config[T]) {
	open := cfg.Open
	cfg.Open = func(ctx context.Context, tenant string, lease *holder.Lease) (none T, _ error) {
		if a.pending() != "" && !fleet.Creating(ctx) {
			if erased, err := a.store.Erased(ctx, tenant); erased || err != nil {
				return none, cmp.Or(err, fleet.ErrNoTenant)
			}
		}
		return open(ctx, tenant, lease)
	}
}

// start runs the repair after each recovery. The replica must have joined its fleet.
func (a *alarmRepair) start(ctx context.Context) error {
	onDemand, err := a.marked(ctx, keys.Fleet(a.name).DemandMark())
	if onDemand {
		a.active.Store(true)
		a.background.Go(a.run)
	}
	return err
}

func (a *alarmRepair) marked(ctx context.Context, key string) (bool, error) {
	page, err := a.cluster.List(ctx, tenure.Listing{Prefix: key, Limit: 1})
	return len(page.Views) > 0, err
}

func (a *alarmRepair) run() {
	for ; a.alive.Err() == nil; sleep(a.alive, repairInterval) {
		cluster := a.pending()
		if cluster == "" {
			continue
		}
		switch err := a.repairOnce(a.alive, cluster); {
		case err == nil:
			a.repaired.Store(&cluster)
		case a.alive.Err() != nil || errors.Is(err, tenure.ErrHeld) || errors.Is(err, errors.ErrUnsupported): // no replica has rejoined yet
		default:
			a.log.Warn("cannot rebuild the alarms after a recovery; retrying", "error", err)
			sleep(a.alive, repairRetry)
		}
	}
}

func (a *alarmRepair) repairOnce(ctx context.Context, cluster string) error {
	lock := a.name + "/repair"
	mark := lock + "/" + cluster
	if done, err := a.marked(ctx, mark); done || err != nil {
		return err
	}
	return withLock(ctx, a.choreHolder(), lock, func(ctx context.Context) error {
		if err := alarm.DropRestored(ctx, a.cluster, keys.Fleet(a.name), a.erased); err != nil {
			return err
		}
		err := fleet.RebuildAlarms(ctx, a.cluster, a.name, a.store.Keys(ctx))
		if errors.Is(err, durable.ErrDamaged) || errors.Is(err, durable.ErrUnnamed) { // these come after all other tenants
			a.log.Warn("some tenants cannot be woken after a recovery", "error", err)
		} else if err != nil {
			return err
		}
		a.log.Info("rebuilt the alarms after a recovery")
		return keyspace.Mark(ctx, a.cluster, a.name, mark)
	})
}

// erased lets a damaged tenant keep its hints, so that it does not delay all others.
func (a *alarmRepair) erased(ctx context.Context, tenant string) (bool, error) {
	erased, err := a.store.Erased(ctx, tenant)
	if errors.Is(err, durable.ErrDamaged) {
		return false, nil
	}
	return erased, err
}
