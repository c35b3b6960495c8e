package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/durable"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/keys"
	fleetstate "example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/input"
)

// storeTimeout is added to --timeout for a step that also calls the store.
const storeTimeout = time.Minute

// repairTTL is the least TTL of a command's leases.
const repairTTL = 3 * time.Second

func (d *dataCall) adopt(ctx context.Context) error {
	store, l, err := d.open(ctx, *d.store)
	if err != nil {
		return err
	}
	id, err := store.Identity(ctx)
	if err != nil && !errors.Is(err, durable.ErrDamaged) { // Adopt replaces a damaged identity
		return err
	}
	fleet := cmp.Or(*d.fleet, id.Fleet)
	switch {
	case !*d.empty && !hasKeys(ctx, store):
		return fmt.Errorf("%s has no keys; check its location and volume, or add --empty to start the fleet without data", l)
	case fleet == "":
		return d.usage("--fleet NAME is missing: the store names no fleet")
	}
	conn, _, err := d.reach(ctx, keys.Fleet(fleet).DemandMark())
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, *d.where.timeout+storeTimeout)
	defer cancel()
	if err := store.Adopt(ctx, conn, fleet); err != nil {
		return err
	}
	copied := id.Copy
	if id, err = store.Identity(ctx); err != nil {
		return err
	}
	if copied {
		defer d.out.note("the fleet continues from the state of the last copy to this store")
	}
	return d.did(id, "fleet %s now uses %s, with identity %s", nameCell(fleet), l, id.ID)
}

// reach connects to the cluster, and reports within --timeout whether a key has a record.
func (d *dataCall) reach(ctx context.Context, key string) (*client.Client, bool, error) {
	conn, err := d.where.dial()
	if err != nil {
		return nil, false, err
	}
	ctx, cancel := context.WithTimeout(ctx, *d.where.timeout)
	defer cancel()
	page, err := conn.List(ctx, tenure.Listing{Prefix: key, Limit: 1})
	if err != nil {
		return nil, false, errors.Join(err, conn.Close())
	}
	return conn, len(page.Views) > 0 && page.Views[0].Record.Key == key, nil
}

func (d *dataCall) restore(ctx context.Context) error {
	key := d.args[0]
	store, id, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	from, _, err := d.openUsed(ctx, *d.from)
	if err != nil {
		return err
	}
	// Every check comes before the owner loses the tenant.
	source, err := from.Stat(ctx, key)
	if err != nil && !(d.upTo != 0 && errors.Is(err, durable.ErrDamaged)) {
		return fmt.Errorf("--from: %w", err)
	}
	if base := source.Seq - source.Backlog; err == nil && d.upTo != 0 && (d.upTo < base || d.upTo > source.Seq) {
		return d.refuse("--up-to", invalid("up_to", fmt.Sprint(d.upTo), fmt.Sprintf("from %d to %d, the records that --from can restore", max(base, 1), source.Seq)))
	}
	if fleet := keys.Fleet(cmp.Or(*d.fleet, id.Fleet)); fleet != "" && source.Lease != "" && source.Lease != fleet.Tenant(key) {
		return fmt.Errorf("--from: the key belongs to leases on %q, not on %q", source.Lease, fleet.Tenant(key))
	}
	return d.replace(ctx, store, id, key, func(lease *holder.Lease) (durable.KeyInfo, string, error) {
		info, err := store.Restore(ctx, key, lease, from, d.upTo)
		return info, fmt.Sprintf("restored %s up to record %d", nameCell(key), info.Seq), err
	})
}

// replace takes a tenant over for write, which returns a description of what it did. It then
// prints that, and how to undo it.
func (d *dataCall) replace(ctx context.Context, store *durable.Store, id durable.Identity, key string, write func(*holder.Lease) (durable.KeyInfo, string, error)) error {
	return d.changeTenant(ctx, store, id, key, func(f storeFleet, lease *holder.Lease) (info durable.KeyInfo, did string, err error) {
		_, stop := d.startProgress("restoring")
		defer stop()
		if exists, err := store.Exists(ctx, key); exists || err != nil {
			if err := f.wakeLater(ctx, key, lease); err != nil {
				return info, "", err
			}
			return write(lease)
		}
		// If write failed, an earlier wake would create the tenant, or fail until it exists.
		if info, did, err = write(lease); err != nil {
			return info, did, err
		}
		if err := f.wakeLater(ctx, key, lease); err != nil {
			return info, did, fmt.Errorf("%s is restored, but its alarm waits for its next request: %w", nameCell(key), err)
		}
		return info, did, nil
	})
}

// changeTenant is replace for a write that calls wakeLater itself.
func (d *dataCall) changeTenant(ctx context.Context, store *durable.Store, id durable.Identity, key string, write func(storeFleet, *holder.Lease) (durable.KeyInfo, string, error)) error {
	f, err := d.reachFleet(ctx, store, id)
	if err != nil {
		return err
	}
	defer f.conn.Close()
	var (
		info durable.KeyInfo
		did  string
	)
	err = f.takeover(key).run(ctx, func(lease *holder.Lease) (err error) {
		info, did, err = write(f, lease)
		return err
	})
	if err != nil {
		return err
	}
	if f.stopped {
		d.out.note(stoppedNote)
	}
	irreversible := info.Undo == "" && d.action != "undelete" // which replaces nothing
	switch {
	case info.Undo != "":
		defer d.out.note("to undo this, run: tenure data restore --at %s%s -- %s", info.Undo, d.repeated, input.ShellQuote(key))
	case !irreversible:
	case id.Retention > 0:
		defer d.out.note("this is irreversible, because the tenant had no readable data to keep")
	default:
		defer d.out.note("this is irreversible, because the store has no retention; see 'tenure data retention'")
	}
	waking, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	if err := f.wakeRestored(waking, key); err != nil {
		return fmt.Errorf("%s is restored, but its alarm can be late by %v: %w", nameCell(key), wakeDelay, err)
	}
	return d.did(struct {
		durable.KeyInfo
		Irreversible bool `json:"irreversible,omitempty"`
	}{info, irreversible}, "%s, with epoch %d", did, info.Epoch)
}

// A storeFleet is a connection to the cluster of the fleet that uses a store.
type storeFleet struct {
	conn    *client.Client
	name    keys.Fleet
	timeout time.Duration
	option  holder.Option // for the lease of a tenant

	// Both are false unless tenants are on demand.
	stopped bool // no replica runs
	alarms  bool // a replica has alarms, or may have them when it starts
}

// reachFleet connects to the store's fleet. The caller closes the connection.
func (d *dataCall) reachFleet(ctx context.Context, store *durable.Store, id durable.Identity) (f storeFleet, err error) {
	f = storeFleet{name: keys.Fleet(cmp.Or(*d.fleet, id.Fleet)), timeout: *d.where.timeout, option: holder.Presence}
	if f.name == "" {
		return f, d.usage("--fleet NAME is missing: the store names no fleet")
	}
	var onDemand bool
	if f.conn, onDemand, err = d.reach(ctx, f.name.DemandMark()); err != nil {
		return f, err
	}
	err = d.checkFleet(ctx, f.conn, store, id, f.name)
	if err == nil && onDemand {
		f.option |= holder.Unrecorded
		err = f.findAlarms(ctx)
	}
	if err != nil {
		_ = f.conn.Close()
	}
	return f, err
}

func (f storeFleet) takeover(tenant string) takeover { return takeover{f, f.name.Tenant(tenant)} }

// closeHolder releases the holder's leases, also after an interrupt.
func (f storeFleet) closeHolder(ctx context.Context, h *holder.Holder) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), f.timeout)
	defer cancel()
	_ = h.Close(ctx) // otherwise the leases expire
}

// closeSealed closes a sealed tenant, also after an interrupt.
func (d *dataCall) closeSealed(ctx context.Context, sealed *durable.Sealed) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), *d.where.timeout)
	defer cancel()
	_ = sealed.Close(ctx) // otherwise the tenant's next Open does its work
}

// checkFleet refuses another cluster, whose epochs would lock the fleet out of the key.
func (d *dataCall) checkFleet(ctx context.Context, conn *client.Client, store *durable.Store, id durable.Identity, fleet keys.Fleet) error {
	ctx, cancel := context.WithTimeout(ctx, *d.where.timeout+storeTimeout)
	defer cancel()
	page, err := conn.List(ctx, tenure.Listing{Prefix: string(fleet) + "/", Limit: 1})
	switch {
	case err != nil:
		return err
	case len(page.Views) == 0:
		return fmt.Errorf("no such fleet %q in this cluster; check --addr and --fleet", fleet)
	case id.Fleet == "" && !id.Copy: // the fleet does not call Bind, and this is no reason to start
		return nil
	}
	return store.Bind(ctx, conn, string(fleet))
}

// A takeover holds a tenant's lease in place of its replica. Only a member of the fleet
// can ask an owner to close, so it releases the owner's tenure to itself.
type takeover struct {
	storeFleet
	key string
}

// run calls f with the lease, and keeps it until the former owner's gate has closed.
func (t takeover) run(ctx context.Context, f func(*holder.Lease) error) error {
	for {
		if err := t.attempt(ctx, f); !errors.Is(err, errOwnerChanged) {
			return err
		}
	}
}

var errOwnerChanged = errors.New("the tenant's owner has changed")

func (t takeover) attempt(ctx context.Context, f func(*holder.Lease) error) error {
	acquiring, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	owner, err := t.conn.Get(acquiring, t.key)
	if err != nil {
		return err
	}
	// With at least the owner's TTL, the lease outlasts its gate even if this process dies.
	h, err := holder.New(holder.Config{Store: t.conn, Replica: fleetstate.RepairReplica, TTL: max(owner.TTL, repairTTL)})
	if err != nil {
		return err
	}
	var fenced time.Time
	defer func() {
		time.Sleep(time.Until(fenced)) // also after an interrupt
		t.closeHolder(ctx, h)
	}()
	var lease *holder.Lease
	if !owner.Record.Held || owner.Expired {
		if lease, err = h.Acquire(acquiring, t.key, t.option); errors.Is(err, tenure.ErrHeld) {
			return waitBriefly(ctx)
		}
	} else {
		successor := h.Successor()
		ending := tenure.Ending{Key: t.key, Epoch: owner.Record.Epoch, Successor: successor}
		err = t.conn.Release(acquiring, tenure.ReleaseRequest{Owner: owner.Record.Owner, Endings: []tenure.Ending{ending}})[0].Err
		if errors.Is(err, tenure.ErrLost) {
			return waitBriefly(ctx)
		}
		if err == nil {
			fenced = time.Now().Add(owner.TTL)
			lease, err = h.Collect(acquiring, t.key, successor.RequestID, t.option)
		}
	}
	if err != nil {
		return err
	}
	return f(lease)
}

func waitBriefly(ctx context.Context) error {
	select {
	case <-time.After(tenure.MinTTL):
		return errOwnerChanged
	case <-ctx.Done():
		return ctx.Err()
	}
}
