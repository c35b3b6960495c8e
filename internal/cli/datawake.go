package cli

import (
	"cmp"
	"context"
	"errors"
	"time"

	"example.com/tenure/client"
	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/fleet/keys"
)

func (d *dataCall) wake(ctx context.Context) error {
	store, id, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	name := cmp.Or(*d.fleet, id.Fleet)
	if name == "" {
		return d.usage("--fleet NAME is missing: the store names no fleet")
	}
	conn, _, err := d.reach(ctx, keys.Fleet(name).DemandMark())
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := d.checkFleet(ctx, conn, store, id, keys.Fleet(name)); err != nil {
		return err
	}
	_, stop := d.startProgress("waking")
	defer stop()
	err = fleet.RebuildAlarms(ctx, conn, name, store.Keys(ctx))
	if stop(); err != nil && !errors.Is(err, durable.ErrUnnamed) { // only 0.2.0 has opened those, and it has no alarms
		return err
	}
	return d.did(id, "fleet %s wakes each tenant once", nameCell(name))
}

// wakeRestored lets a fleet with alarms find the schedule in a tenant's restored data.
func wakeRestored(ctx context.Context, conn *client.Client, name, tenant string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := fleet.RebuildAlarms(ctx, conn, name, func(yield func(string, error) bool) { yield(tenant, nil) })
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}
