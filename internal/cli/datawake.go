package cli

import (
	"context"
	"errors"
	"slices"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/alarm"
	fleetstate "example.com/tenure/internal/fleet/state"
)

// wakeDelay is how late a changed tenant wakes if the command is killed. An immediate wake
// would let its jobs call tenants that the command is about to restore.
const wakeDelay = time.Minute

const stoppedNote = "no replica is running; if the fleet has alarms, it wakes the changed tenants when it starts"

func (d *dataCall) wake(ctx context.Context) error {
	store, id, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	f, err := d.reachFleet(ctx, store, id)
	if err != nil {
		return err
	}
	defer f.conn.Close()
	_, stop := d.startProgress("waking")
	defer stop()
	err = fleet.RebuildAlarms(ctx, f.conn, string(f.name), store.Keys(ctx))
	stop()
	if err != nil && !errors.Is(err, durable.ErrUnnamed) { // only 0.2.0 has opened those, and it has no alarms
		return err
	}
	return d.did(id, "fleet %s wakes each tenant once", nameCell(string(f.name)))
}

func (f *storeFleet) findAlarms(ctx context.Context) error {
	members, err := fleetstate.LiveMembers(ctx, fleetCluster{f.conn, f.timeout}, string(f.name))
	f.stopped = len(members) == 0
	f.alarms = f.stopped || slices.ContainsFunc(members, func(p *fleetstate.Peer) bool { return p.Attrs.Has(alarm.MemberAttr) })
	return err
}

// wakeLater makes sure that the fleet wakes a tenant after the lease, whatever happens to this process.
func (f storeFleet) wakeLater(ctx context.Context, tenant string, lease *holder.Lease) error {
	if !f.alarms {
		return nil
	}
	at := time.Now()
	if !f.stopped {
		at = at.Add(wakeDelay)
	}
	ctx, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	return alarm.WakeAfter(ctx, f.conn, f.name, tenant, lease.Epoch(), at)
}

// wakeRestored lets a fleet with alarms find the schedules in tenants' restored data.
func (f storeFleet) wakeRestored(ctx context.Context, tenants ...string) error {
	err := fleet.RebuildAlarms(ctx, fleetCluster{f.conn, f.timeout}, string(f.name), func(yield func(string, error) bool) {
		for _, tenant := range tenants {
			if !yield(tenant, nil) {
				return
			}
		}
	})
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}
