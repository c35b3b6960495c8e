package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/internal/fleet/operate"
	fleetstate "example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/input"
)

const day = 24 * time.Hour

// parsePeriod returns [durable.RetentionOff] for "off".
func (d *dataCall) parsePeriod(field, text string) (time.Duration, error) {
	text = strings.TrimSpace(text)
	if strings.EqualFold(text, "off") {
		return durable.RetentionOff, nil
	}
	period, ok := input.Period(text)
	if !ok {
		return 0, d.refuse("PERIOD", invalid(field, fmt.Sprintf("%.20q", text), "off, or a period such as 30d, 2w or 12h"))
	}
	if warning := input.PeriodWarning(text); warning != "" {
		d.warn(warning)
	}
	return period, nil
}

func describeRetention(period time.Duration) string {
	if period <= 0 {
		return "off"
	} else if period%day == 0 {
		return fmt.Sprintf("%dd", period/day)
	}
	return period.String()
}

func (d *dataCall) retention(ctx context.Context) (err error) {
	var period time.Duration
	if len(d.args) > 0 {
		if period, err = d.parsePeriod("retention", d.args[0]); err != nil {
			return err
		}
	}
	store, id, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	var f storeFleet
	if period > 0 {
		if f, err = d.reachFleet(ctx, store, id); err != nil {
			return err
		}
		defer f.conn.Close()
		err = store.SetRetention(ctx, fleetCluster{f.conn, f.timeout}, string(f.name), period)
	} else if period < 0 {
		err = store.SetRetention(ctx, nil, "", period)
	}
	if err != nil {
		return err
	}
	before := id.Retention
	if id.Retention = cmp.Or(period, before); id.Retention < before && before > 0 {
		d.warn("the next sweep deletes the history that has now expired; to keep it, immediately run: tenure data retention " + describeRetention(before) + d.repeated)
	}
	if period > 0 {
		if err := d.startHistories(ctx, f, store, before <= 0); err != nil {
			return fmt.Errorf("the retention is set, but some tenants record no history until they next open; repeat the command: %w", err)
		}
	}
	return d.did(id, "retention: %s", describeRetention(id.Retention))
}

func (d *dataCall) sweep(ctx context.Context) error {
	store, id, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	_, stop := d.startProgress("sweeping")
	compactErr := d.compact(ctx, store, id)
	err = store.Sweep(ctx)
	stop()
	if err != nil {
		return err
	}
	if compactErr != nil {
		d.warn(fmt.Sprintf("sleeping tenants keep expired data in their logs until a sweep can compact them, which needs the cluster (--addr): %v", compactErr))
	}
	return d.did(id, "deleted the expired history and the leftover objects")
}

func (d *dataCall) compact(ctx context.Context, store *durable.Store, id durable.Identity) error {
	if id.Retention == 0 || id.Copy {
		return nil
	}
	conn, err := d.where.dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	return store.Compact(ctx, fleetCluster{conn, *d.where.timeout})
}

// startHistories makes every tenant's history begin now, and not at its next Open. If the
// retention is new, an owner records nothing even for a key that has had a history before.
func (d *dataCall) startHistories(ctx context.Context, f storeFleet, store *durable.Store, isNew bool) error {
	cluster, awake := fleetCluster{f.conn, f.timeout}, make(map[string]uint64)
	status, err := fleetstate.ReadStatus(ctx, cluster, string(f.name))
	if err == nil {
		err = keyspace.Each(ctx, cluster, f.name.Tenant(""), func(v tenure.View) {
			if v.Record.Held && !v.Expired {
				awake[strings.TrimPrefix(v.Record.Key, f.name.Tenant(""))] = v.Record.Epoch
			}
		})
	}
	names, listErr := d.tenantNames(ctx, store)
	if err = cmp.Or(err, listErr); err != nil {
		return err
	}
	h, err := holder.New(holder.Config{Store: f.conn, Replica: "tenure-data-retention", TTL: 3 * time.Second})
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), f.timeout)
		defer cancel()
		_ = h.Close(ctx) // otherwise the leases expire
	}()
	names = slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(names, maps.Keys(awake)))))
	_, err = d.eachTenant(ctx, "starting the history", names, func(ctx context.Context, r *tenantResult, _ func()) error {
		ctx, cancel := context.WithTimeout(ctx, f.timeout+storeTimeout)
		defer cancel()
		epoch, isAwake := awake[r.Key]
		if _, err := store.Earliest(ctx, r.Key); err == nil && !(isNew && isAwake) {
			r.Outcome = outcomeUnchanged
			return nil
		}
		r.Outcome = "started"
		if isAwake {
			if err := (operate.Tenant{Cluster: cluster, Fleet: status, Name: r.Key}).Reopen(ctx); err != nil {
				if v, getErr := f.conn.Get(ctx, f.name.Tenant(r.Key)); getErr != nil || v.Record.Held && !v.Expired && v.Record.Epoch == epoch {
					return err
				}
			}
		}
		return f.touch(ctx, h, store, r.Key)
	}, nil)
	return err
}

// touch opens a sleeping tenant's log and closes it again, without running the service's code.
func (f storeFleet) touch(ctx context.Context, h *holder.Holder, store *durable.Store, key string) error {
	lease, err := h.Acquire(ctx, f.name.Tenant(key), f.option)
	if errors.Is(err, tenure.ErrHeld) { // the new owner opens it
		return nil
	} else if err != nil {
		return err
	}
	defer lease.Release(ctx) // otherwise closing the holder does
	log, err := store.Open(ctx, key, lease, durable.Options{Apply: func(uint64, []byte) error { return nil }, Restore: func(io.Reader) error { return nil }})
	if errors.Is(err, durable.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	return log.Close()
}
