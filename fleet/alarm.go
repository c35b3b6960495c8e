package fleet

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/alarm"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/load"
	"example.com/tenure/internal/fleet/local"
	"example.com/tenure/internal/fleet/state"
)

// alarmsAttr is the member key parameter of a replica that wakes tenants for alarms.
const alarmsAttr = "alarms"

func (c Config[T]) validateAlarms() error {
	if (c.Alarm == nil) != (c.NextAlarm == nil) {
		return &tenure.InvalidError{Field: "alarm", Value: "only one of Alarm and NextAlarm", Bound: "both functions or neither"}
	}
	if c.AlarmTimeout < 0 {
		return &tenure.InvalidError{Field: "alarm_timeout", Value: c.AlarmTimeout.String(), Bound: "a positive duration, or 0 for no limit"}
	}
	return nil
}

// newAlarms returns nil for a replica without alarms, and for a gateway.
func newAlarms[T any](f *Fleet[T], ready <-chan struct{}) *alarm.Scheduler {
	if f.cfg.Alarm == nil || f.holder == nil {
		return nil
	}
	sleeps := f.cfg.Tenants.demand != nil
	if sleeps {
		f.attrs.Set(alarmsAttr, "1")
	}
	report := func(kind load.Kind) func(string, error) {
		return func(tenant string, err error) {
			if err == nil {
				f.monitor.failures.Resolve(kind, tenant, "")
			} else { // The problem must stay listed for longer than the longest backoff.
				f.monitor.failures.Add(load.Failure{Kind: kind, Tenant: tenant, Err: err, Lasts: 2 * time.Hour})
			}
		}
	}
	return alarm.New(alarm.Config{
		Store: f.cfg.Cluster, Keys: f.keys, Work: f.work, Metrics: &f.metrics.Alarms, Ready: ready, Hints: sleeps,
		Limit:   2 * f.cfg.MaxOpening, // so that wakes go on while other alarms run
		Timeout: f.cfg.AlarmTimeout,
		Mine:    func(tenant string) bool { return f.clock.Lead() == 0 && f.tenants.Responsible(tenant) },
		Keep:    func(tenant string) func() { return f.tenants.Expect(tenant) },
		Reopen:  func(tenant string, cause error) { f.tenants.Reopen(tenant, cause) },
		Trial: func(ctx context.Context, tenant, call string, first bool) (func(bool), error) {
			return f.tenants.BeginAlarm(ctx, tenant, call, first)
		},
		Do: func(ctx context.Context, tenant, route string, timeout time.Duration, work func(context.Context) error) error {
			err := f.do(Background(ctx), &local.Query{Tenant: tenant, Route: route, Timeout: timeout}, func(ctx context.Context, _ T) error { return work(ctx) })
			// An ElsewhereError from Config.Alarm itself is wrapped, and so does not match.
			if _, moved := err.(*ElsewhereError); moved {
				return alarm.ErrElsewhere
			}
			return err
		},
		Busy: local.IsBusy, Report: report(load.Alarm), ReportJobs: report(load.Job), ReportMigrations: report(load.Migration),
	})
}

// RebuildAlarms makes the on-demand fleet with that name wake each tenant once, as
// background work, so that it learns when the tenant's next alarm is due. Call it after
// you first set Config.Alarm, restore or bootstrap the cluster, or restore tenants' data.
// durable.Store.Keys lists the tenants. The command 'tenure data wake' does the same as this
// function.
//
// It runs in any process, at the pace of the fleet, and returns once the last wake is
// scheduled. It can be repeated. The error matches [errors.ErrUnsupported] if no
// running replica has Config.Alarm.
func RebuildAlarms(ctx context.Context, cluster Cluster, name string, tenants iter.Seq2[string, error]) error {
	if err := validateName("name", name, 64); err != nil {
		return err
	}
	supported, err := state.AnyMemberHas(ctx, cluster, name, alarmsAttr)
	if err == nil && !supported {
		err = fmt.Errorf("%w: no running on-demand replica has Config.Alarm", errors.ErrUnsupported)
	}
	if err == nil {
		err = alarm.Rebuild(ctx, cluster, keys.Fleet(name), tenants)
	}
	if err != nil {
		return fmt.Errorf("rebuild the alarms of fleet %s: %w", name, err)
	}
	return nil
}
