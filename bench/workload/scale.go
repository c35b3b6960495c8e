package workload

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/contender"
	"example.com/tenure/bench/internal/replica"
)

// scaleQuiet is the Quiet of fleets whose rebalancing is measured.
const scaleQuiet = 2 * time.Second

// A scaleRun is one fleet, with all replicas in this process, on a cluster of its own.
type scaleRun struct {
	*tenancy
	size int // replicas
}

// A scaleStep is one operation on a fleet. It returns the time that counts.
type scaleStep struct {
	name string
	run  func(scaleRun, context.Context) (time.Duration, error)
}

var (
	drainSteps = []scaleStep{{"cold-start", scaleRun.coldStart}, {"drain", scaleRun.drainOne}}
	scaleSteps = []scaleStep{
		{"cold-start", scaleRun.coldStart}, {"status", scaleRun.readStatus}, {"status-page", scaleRun.readPage},
		{"drain", scaleRun.drainOne}, {"rebalance", scaleRun.rebalance}, {"failover", scaleRun.failOver},
	}
)

// drain drains one of three replicas, with 10,000, 100,000 and 200,000 tenants.
func (b *Bench) drain(ctx context.Context) error {
	return b.scale(ctx, "drain", 3, drainSteps, b.Leases/10, b.Leases, 2*b.Leases)
}

// scaleFew and scaleMany measure every step with 10,000 and 100,000 tenants.
func (b *Bench) scaleFew(ctx context.Context) error {
	return b.scale(ctx, "scale-3", 3, scaleSteps, b.Leases/10, b.Leases)
}

func (b *Bench) scaleMany(ctx context.Context) error {
	return b.scale(ctx, "scale-100", b.Holders, scaleSteps, b.Leases/10, b.Leases)
}

// scale runs the steps at each size. Growth is relative to the first size.
func (b *Bench) scale(ctx context.Context, workload string, replicas int, steps []scaleStep, sizes ...int) error {
	baseline := make([]time.Duration, len(steps))
	for _, tenants := range sizes {
		err := b.fleetOf(ctx, contender.Tenure, fmt.Sprint(workload, "-", tenants), func(ctx context.Context, c *cluster.Cluster) error {
			r := scaleRun{newTenancy(c, "scale", tenants, scaleQuiet), replicas}
			defer r.end()
			for i, step := range steps {
				cpu := cluster.ProcessorTime()
				took, err := step.run(r, ctx)
				if err != nil {
					return fmt.Errorf("%s: %w", step.name, err)
				}
				name := fmt.Sprintf("%s/%s/%d", workload, step.name, tenants)
				b.logf("%s: %v", name, took.Round(time.Millisecond))
				b.Results.Add(name, c.Kind, "s", took.Seconds())
				b.Results.Add(name+"/replica-cpu", c.Kind, "s", (cluster.ProcessorTime() - cpu).Seconds())
				if tenants == sizes[0] {
					baseline[i] = took
				} else {
					b.Results.Add(name+"/growth", c.Kind, "x baseline", took.Seconds()/baseline[i].Seconds())
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (r scaleRun) coldStart(ctx context.Context) (time.Duration, error) {
	began, errs := time.Now(), make([]error, r.size)
	var joining sync.WaitGroup
	for i := range r.size {
		joining.Go(func() { errs[i] = r.join(ctx, fmt.Sprint("r", i)) })
	}
	joining.Wait()
	if err := errors.Join(errs...); err != nil {
		return 0, err
	}
	err := r.await(ctx, len(r.tenants))
	return time.Since(began), err
}

// readStatus does the work of "tenure fleet".
func (r scaleRun) readStatus(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	_, err := r.planner(ctx)
	return time.Since(began), err
}

func (r scaleRun) readPage(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	_, err := fetch(ctx, http.MethodGet, "http://"+r.cluster.Addrs[0]+"/", "")
	return time.Since(began), err
}

// drainOne drains a replica that does not plan, until others have opened its tenants.
func (r scaleRun) drainOne(ctx context.Context) (time.Duration, error) {
	name, err := r.follower(ctx)
	if err != nil {
		return 0, err
	}
	time.Sleep(time.Second) // the planner finishes the cold start
	want, began := r.opened()+r.loads()[name], time.Now()
	if err := r.replica(name).drain(ctx); err != nil {
		return 0, err
	}
	err = r.await(ctx, want)
	took := time.Since(began)
	return took, errors.Join(err, r.replica(name).close())
}

// rebalance adds a replica, and counts from its first tenant to 80% of an even share.
func (r scaleRun) rebalance(ctx context.Context) (time.Duration, error) {
	before := r.opened()
	if err := r.join(ctx, "added"); err != nil {
		return 0, err
	}
	if err := r.await(ctx, before+len(r.tenants)/r.size*4/5); err != nil {
		return 0, err
	}
	return time.Since(r.since(before)[0].at), nil
}

// failOver cuts a replica off, and counts until others have opened its tenants. The
// time includes the expiry of its leases.
func (r scaleRun) failOver(ctx context.Context) (time.Duration, error) {
	for before := -1; before != r.opened(); time.Sleep(scaleQuiet) { // until rebalancing has finished
		before = r.opened()
	}
	name, err := r.follower(ctx)
	if err != nil {
		return 0, err
	}
	want, began := r.opened()+r.loads()[name], time.Now()
	r.replica(name).cut()
	err = r.await(ctx, want)
	return time.Since(began), err
}

// follower returns a replica that has tenants and does not plan.
func (r scaleRun) follower(ctx context.Context) (string, error) {
	planner, err := r.planner(ctx)
	for name := range r.loads() {
		if name != planner {
			return name, err
		}
	}
	return "", errors.New("only the planner has tenants")
}

// failoverMemory kills one of three replica processes of a fleet with 200,000 tenants,
// and records the resident memory of the larger survivor before, during and after.
func (b *Bench) failoverMemory(ctx context.Context) error {
	return b.fleetOf(ctx, contender.Tenure, "memory", func(ctx context.Context, c *cluster.Cluster) error {
		tenants := 2 * b.Leases
		all, err := startReplicas(3, replica.Spec{System: replica.Listed, Fleet: "memory", Servers: c.Addrs, Tenants: tenants})
		if err != nil {
			return err
		}
		defer all.kill()
		if err := all.awaitOpen(ctx, tenants); err != nil {
			return err
		}
		survivors := all[1:]
		before, errBefore := survivors.steadyMemory(ctx, b.Window)
		all[0].Kill()
		peak, err := survivors.peakMemory(ctx, func(u replica.Usage) bool { return u.Open >= tenants })
		after, errAfter := survivors.steadyMemory(ctx, b.Window)
		if err := errors.Join(errBefore, err, errAfter); err != nil {
			return err
		}
		b.Results.Add("failover-memory/before", c.Kind, "MB", before)
		b.Results.Add("failover-memory/peak", c.Kind, "MB", peak)
		b.Results.Add("failover-memory/after", c.Kind, "MB", after)
		b.Results.Add("failover-memory/growth", c.Kind, "x baseline", peak/before)
		return nil
	})
}

// steadyMemory returns the peak during a window that starts without garbage.
func (all replicas) steadyMemory(ctx context.Context, window time.Duration) (float64, error) {
	for _, p := range all {
		if err := p.FreeMemory(); err != nil {
			return 0, err
		}
	}
	end := time.Now().Add(window)
	return all.peakMemory(ctx, func(replica.Usage) bool { return time.Now().After(end) })
}

// peakMemory returns the largest resident size of any replica until done, in MB.
func (all replicas) peakMemory(ctx context.Context, done func(replica.Usage) bool) (float64, error) {
	var peak int
	var failed error
	err := all.await(ctx, func(u replica.Usage) bool {
		for _, p := range all {
			size, err := p.Resident()
			peak, failed = max(peak, size), errors.Join(failed, err)
		}
		return failed != nil || done(u)
	})
	return float64(peak) / 1e6, errors.Join(err, failed)
}
