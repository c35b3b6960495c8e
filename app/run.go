package app

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"
)

// cancelGrace is how long a closing tenant waits for a job that it has cancelled. It is
// shorter than the fleet's Patience, after which the replica could not open the tenant again.
const cancelGrace = 2 * time.Second

// A run is one call of a job's function.
type run struct {
	tenant, job string
	returned    chan struct{}
	err         error // valid once it has returned
}

// callJob calls a job's function. ctx is cancelled only when the tenure ends. A function that
// ignores that is abandoned, or each retry would block the tenant on one more replica.
func (r *replica) callJob(ctx context.Context, d *database, name string, arg []byte) error {
	kind, declared := r.app.jobs[name]
	if !declared {
		return errors.New("this version of the app does not declare the job")
	}
	if n := r.countAbandoned(d.name, name); n >= perName {
		return fmt.Errorf("%d earlier runs have not returned; make the job honor its context, and restart the replica", n)
	}
	t := &Tenant{Name: d.name, db: d, request: ctx}
	defer t.ended.Store(true)
	c := &run{tenant: d.name, job: name, returned: make(chan struct{}), err: errors.New("the job has called runtime.Goexit")}
	go func() {
		defer close(c.returned)
		defer func() {
			if p := recover(); p != nil {
				r.log.Error("a job panicked", "tenant", d.name, "job", name, "stack", string(debug.Stack()))
				c.err = fmt.Errorf("panic: %v", p)
			}
		}()
		ctx, cancel := context.WithTimeout(ctx, kind.timeout)
		defer cancel()
		c.err = kind.run(ctx, t, arg)
	}()
	select {
	case <-c.returned:
		return c.err
	case <-ctx.Done():
	}
	for {
		select {
		case <-c.returned:
			return c.err
		case <-time.After(cancelGrace):
		}
		if t.ended.Store(true); t.running.Load() == 0 { // the database must not close during a transaction
			r.abandoned.Store(c, nil)
			return fmt.Errorf("the run was abandoned, because it ignores its context: %w", context.Cause(ctx))
		}
	}
}

// countAbandoned counts a tenant's abandoned runs of a job that are still running.
func (r *replica) countAbandoned(tenant, job string) (n int) {
	for key := range r.abandoned.Range {
		c := key.(*run)
		select {
		case <-c.returned:
			r.abandoned.Delete(c)
		default:
			if c.tenant == tenant && c.job == job {
				n++
			}
		}
	}
	return n
}
