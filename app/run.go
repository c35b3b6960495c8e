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

// hungPause is how long a job does not run again while a function of its last transaction
// hangs. Each run would block the tenant's writes for another 30 s.
const hungPause = time.Minute

// A run is one call of a job's or a transaction's function.
type run struct {
	tenant, job string
	returned    chan struct{}
	err         error     // valid once it has returned
	rolledBack  time.Time // when its transaction was abandoned, if it was
}

// callJob calls a job's function. ctx is cancelled only when the tenure ends. A function that
// ignores that is abandoned, or each retry would block the tenant on one more replica.
func (r *replica) callJob(ctx context.Context, d *database, name string, arg []byte) error {
	kind, declared := r.app.jobs[name]
	if !declared {
		return errors.New("this version of the app does not declare the job")
	}
	if err := r.checkAbandoned(d.name, name); err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, kind.timeout)
	defer cancel()
	t := &Tenant{Name: d.name, db: d, request: ctx, over: limited, job: name}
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
		c.err = kind.run(limited, t, arg)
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
		t.ended.Store(true)
		if t.running.Load() == 0 { // the database must not close during a transaction
			r.abandoned.Store(c, nil)
			return fmt.Errorf("the run was abandoned, because it ignores its context: %w", context.Cause(ctx))
		}
	}
}

// checkAbandoned refuses a run because of the tenant's abandoned runs of that job that are
// still running.
func (r *replica) checkAbandoned(tenant, job string) error {
	n, paused := 0, false
	for key := range r.abandoned.Range {
		c := key.(*run)
		select {
		case <-c.returned:
			r.abandoned.Delete(c)
		default:
			if c.tenant == tenant && c.job == job {
				n++
				paused = paused || time.Since(c.rolledBack) < hungPause
			}
		}
	}
	switch {
	case n >= perName:
		return fmt.Errorf("%d earlier runs have not returned; make the job honor its context, and restart the replica", n)
	case paused:
		return errors.New("an earlier run hangs in a transaction, which was rolled back; make the job honor its context")
	}
	return nil
}
