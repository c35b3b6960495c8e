package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"example.com/tenure/internal/clusterrecord"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/storeuse"
)

func (r *Replica) newStoreUse() *storeuse.User {
	return &storeuse.User{Slot: clusterrecord.UseSlotOf(r.store), Fleet: r.name, Cluster: r.knownCluster, Log: r.log}
}

// knownCluster includes a cluster that the replica only remembers, because that cluster may run without it.
func (r *Replica) knownCluster() string {
	return cmp.Or(route.PoolOf(r.cluster).ClusterID(), r.member.Lineage().ClusterID)
}

// checkUnused keeps a replica that runs alone from opening the tenants of a running fleet.
func (r *Replica) checkUnused(ctx context.Context) error {
	if err := r.use.Claim(ctx); err != nil {
		r.failIfInUse(err)
		return fmt.Errorf("--store %s: %w", r.storeName(), err)
	}
	return nil
}

// beginStoreUse runs once the store is bound, and before the replica opens a tenant.
func (r *Replica) beginStoreUse(ctx context.Context) {
	if !r.options.runsAlone() {
		r.use.Mark(ctx)
		return
	}
	r.background.Go(func() { r.failIfInUse(r.use.Watch(r.alive)) })
}

// failIfInUse ends the replica. If it waited instead, it would take the store in the fleet's next outage.
func (r *Replica) failIfInUse(err error) {
	if errors.Is(err, storeuse.ErrInUse) {
		r.fail(fmt.Errorf("--store %s: %w, and a replica that runs alone would lock it out of its tenants: "+
			"to join that fleet, set --seeds and use an empty --data; to run alone, use another store, and check whether TENURE_STORE is set", r.storeName(), err))
	}
}
