package service

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/internal/storeuse"
)

// A dependency is something that a replica needs before it joins its fleet.
type dependency struct {
	waiting string // the log message and the reason for being unready
	check   func(context.Context) error
	timeout time.Duration // of one check
	pause   time.Duration // between checks
	quiet   time.Duration // a wait that is normal, and is not logged
}

const reminderInterval = time.Minute

// awaitDependencies waits for the cluster and then for the store. The node keeps voting
// meanwhile: a store's outage must not end the quorum, and 'tenure data adopt' needs it.
func (r *Replica) awaitDependencies(ctx context.Context) error {
	ctx, cancel := r.during(ctx)
	defer cancel()
	needed := []dependency{{"waiting for the cluster", r.checkCluster, 2 * time.Second, 50 * time.Millisecond, 3 * time.Second}}
	if r.store != nil {
		r.logStore()
		if r.options.runsAlone() {
			needed = append(needed, dependency{"waiting for the store", r.checkUnused, storeuse.Wait + storeTimeout, time.Second, 0})
		} else {
			r.background.Go(func() { r.use.Defend(r.alive) })
		}
		needed = append(needed, dependency{"waiting for the store", r.checkStore, storeTimeout, time.Second, 0})
	}
	for _, d := range needed {
		if err := r.await(ctx, d); err != nil {
			return cmp.Or(context.Cause(r.alive), err)
		}
	}
	return nil
}

// becomeReady makes a serving replica ready once it can exchange requests with its peers. A
// rollout that breaks their connections thus stops at its first replica. The check is not
// repeated, because a peer's later trouble must not remove this replica from the load balancer.
func (r *Replica) becomeReady(ctx context.Context) {
	peers := dependency{"waiting for the other replicas", r.fleet.CheckForwarding, 10 * time.Second, 250 * time.Millisecond, 3 * time.Second}
	if r.await(ctx, peers) == nil {
		r.unready.Store(nil)
	}
}

func (o *Options) defaultStore() string { return filepath.Join(o.Data, "store") }

// openStore does not check the default for typing mistakes, because a data directory may have any name.
func (o *Options) openStore(ctx context.Context) (*durable.Location, error) {
	if o.Store == o.defaultStore() {
		return &durable.Location{Backend: durable.Dir(o.Store)}, nil
	}
	return o.Schemes.Open(ctx, o.Store)
}

// storeName returns the store's location without its credentials.
func (r *Replica) storeName() string { return cmp.Or(r.location.String(), r.options.Store) }

// logStore names a directory by its absolute path, which shows whether it is on a volume.
func (r *Replica) logStore() {
	name := r.storeName()
	if path, err := filepath.Abs(name); err == nil && name == r.options.Store && !strings.Contains(name, "://") {
		name = path
	}
	if warning := r.location.Warning(); warning != "" {
		r.log.Warn("using a store whose location looks mistyped", "store", name, "reason", warning)
	} else {
		r.log.Info("using the store", "store", name)
	}
}

func (r *Replica) await(ctx context.Context, d dependency) error {
	r.setUnready(d.waiting)
	for logAt := time.Now().Add(d.quiet); ; {
		attempt, cancel := context.WithTimeout(ctx, d.timeout)
		err := d.check(attempt)
		cancel()
		if err == nil {
			return nil
		}
		r.setUnready(d.waiting + ": " + err.Error())
		if ctx.Err() == nil && !time.Now().Before(logAt) {
			r.log.Warn(d.waiting, "error", err, "admin", r.options.Admin)
			logAt = time.Now().Add(reminderInterval)
		}
		if !sleep(ctx, d.pause) {
			return fmt.Errorf("%s: %w; last attempt: %v", d.waiting, ctx.Err(), err)
		}
	}
}

// checkCluster includes a voter's own node, or a rollout would stop the next voter too early.
func (r *Replica) checkCluster(ctx context.Context) error {
	if err := r.member.Ready(); err != nil {
		return err
	}
	_, err := r.cluster.List(ctx, tenure.Listing{Prefix: r.name + "/", Limit: 1})
	return err
}

// checkStore binds first, so that nothing is written to a wrong store.
func (r *Replica) checkStore(ctx context.Context) error {
	err := r.store.Bind(ctx, r.cluster, r.name)
	if err == nil {
		err = r.member.CheckRecord(ctx)
	}
	if err == nil {
		err = durable.Probe(ctx, r.location.Backend)
	}
	if err != nil {
		return fmt.Errorf("--store %s: %w", r.storeName(), err)
	}
	return nil
}
