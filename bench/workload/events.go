package workload

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"
)

const (
	eventFleets  = 7               // that run concurrently
	eventTimeout = 3 * time.Minute // for one event, including the start of its fleet
	eventWarmup  = 2 * time.Second
	aftermath    = 5 * time.Second // for which the writes continue once all tenants are served again
)

// shortTTL is the service on Tenure with a TTL of 3 s.
const shortTTL = "tenure-ttl-3s"

const deadHost = "dead-host"

// An event is something that happens to a deployment while its tenants write.
type event struct {
	name  string
	cause func(*deployment, context.Context) error
}

// allEvents has the longest events first, so that the run ends sooner.
var allEvents = []event{
	{"loss", func(d *deployment, _ context.Context) error {
		d.kill()
		return d.start(d.replacements()...)
	}},
	{"stop-new-disks", func(d *deployment, _ context.Context) error {
		return errors.Join(d.stop(d.originals()...), d.start(d.replacements()...))
	}},
	{"store-40s", func(d *deployment, ctx context.Context) error { return d.interruptStore(ctx, 40*time.Second) }},
	{"store-10s", func(d *deployment, ctx context.Context) error { return d.interruptStore(ctx, 10*time.Second) }},
	{"rollout", (*deployment).rollOut},
	{deadHost, func(d *deployment, _ context.Context) error { return d.victim.process.Signal(syscall.SIGSTOP) }},
	{"crash", func(d *deployment, _ context.Context) error {
		d.victim.process.Kill()
		return nil
	}},
	{"crash-restart", func(d *deployment, _ context.Context) error {
		d.victim.process.Kill()
		return d.start(d.victim)
	}},
	{"stop-same-disks", func(d *deployment, _ context.Context) error {
		return errors.Join(d.stop(d.originals()...), d.start(d.originals()...))
	}},
}

// events measures what each event costs the tenants of a service on Tenure, and those of a stateless one.
func (b *Bench) events(ctx context.Context) error {
	if os.Getenv("DURABLE_POSTGRES") == "" {
		return errNoServers
	}
	var runs []func() error
	for range min(b.Rounds, 3) {
		for _, e := range allEvents {
			for _, system := range b.only("tenure", shortTTL, stateless) {
				runs = append(runs, func() error {
					if err := b.measureEvent(ctx, e, system); err != nil {
						return fmt.Errorf("%s on %s: %w", e.name, system, err)
					}
					return nil
				})
			}
		}
	}
	errs := make([]error, len(runs))
	slots := make(chan struct{}, eventFleets)
	var running sync.WaitGroup
	for i := 0; i < len(runs) && ctx.Err() == nil; i++ {
		slots <- struct{}{}
		running.Go(func() {
			errs[i] = runs[i]()
			<-slots
		})
	}
	running.Wait()
	return errors.Join(errs...)
}

func (b *Bench) measureEvent(ctx context.Context, e event, system string) error {
	ctx, cancel := context.WithTimeout(ctx, eventTimeout)
	defer cancel()
	d, err := newDeployment(ctx, system, b.Dir)
	if err != nil {
		return err
	}
	defer d.close()
	tenants, err := d.prepare(ctx)
	if err != nil {
		return fmt.Errorf("start the fleet: %w", err)
	}

	w := startWriters(ctx, d.balancer.send, tenants)
	time.Sleep(eventWarmup)
	err = e.cause(d, ctx)
	if err == nil {
		err = w.awaitServed(ctx)
	}
	time.Sleep(aftermath)
	if err == nil {
		err = w.awaitServed(ctx) // a pause counts only once it has ended
	}
	w.stop()
	if err != nil {
		return errors.Join(err, w.firstFailure)
	}
	if err := w.verify(ctx); err != nil {
		return err
	}
	b.logf("%s on %s: paused for %.2f s; %d writes failed, first: %v", e.name, system, w.longestPause.Seconds(), w.failed, w.firstFailure)
	b.Results.Add("events/"+e.name+"/pause", system, "s", w.longestPause.Seconds())
	b.Results.Add("events/"+e.name+"/failed", system, "requests", float64(w.failed))
	if e.name != deadHost || system == stateless {
		return nil
	}
	closed, err := d.closedGates(ctx)
	b.Results.Add("events/"+e.name+"/closed-gates-of-survivors", system, "gates", closed)
	return err
}

// pollUntil calls check until it returns nil, and returns its last error if ctx is cancelled first.
func pollUntil(ctx context.Context, check func() error) error {
	for {
		err := check()
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
}
