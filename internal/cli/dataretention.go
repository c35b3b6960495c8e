package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/internal/fleet/clocks"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/repair"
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
	store, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	var fleet *repair.Fleet
	if period > 0 {
		fleet, err = d.cluster().Connect(ctx, store.repair)
		if err != nil {
			return err
		}
		defer fleet.Close()
		err = store.SetRetention(ctx, fleet.Cluster(), fleet.Name(), period)
	} else if period < 0 {
		err = store.SetRetention(ctx, nil, "", period)
	}
	if err != nil {
		return err
	}
	id, before := store.id, store.id.Retention
	id.Retention = cmp.Or(period, before)
	if id.Retention < before && before > 0 {
		d.warn("the next sweep deletes the history that has now expired; to keep it, immediately run: tenure data retention " + describeRetention(before) + d.repeated)
	}
	if period > 0 {
		if err := fleet.StartHistories(ctx, before <= 0); err != nil {
			return fmt.Errorf("the retention is set, but some tenants record no history until they next open; repeat the command: %w", err)
		}
	}
	return d.did(id, "retention: %s", describeRetention(id.Retention))
}

func (d *dataCall) sweep(ctx context.Context) error {
	store, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	remedy := "to delete them now, check this host's clock and run: tenure data sweep --trust-clock" + d.repeated
	if *d.trustClock {
		ctx = clocks.WithConfirmed(ctx)
		remedy = "compare this host's clock with the replicas', which may be behind it"
	}
	_, stop := d.startProgress("sweeping")
	compactErr := d.cluster().Compact(ctx, store.repair)
	err = store.Sweep(ctx)
	stop()
	if err != nil {
		return err
	}
	if compactErr != nil {
		d.warn(fmt.Sprintf("sleeping tenants keep expired data in their logs until a sweep can compact them, which needs the cluster (--addr): %v", compactErr))
	}
	delay, err := store.SweepDelay(ctx)
	if err != nil {
		d.warn(fmt.Sprintf("cannot tell whether expired data remains: %v", err))
	} else if delay > 0 {
		d.warn(fmt.Sprintf("history and kept copies that expired in the last %v may remain, because only a wall clock shows that this time has passed; later sweeps delete them; %s", delay.Round(time.Minute), remedy))
		return d.did(store.id, "deleted the leftover objects and only the older part of the expired history")
	}
	return d.did(store.id, "deleted the expired history and the leftover objects")
}
