package fleet

import (
	"errors"
	"runtime"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// follow keeps the table, which is this replica's copy of the fleet's keys, up to date until the fleet is
// closed.
func (f *Fleet[T]) follow() {
	for f.life.Err() == nil {
		err := f.watch()
		if errors.Is(err, tenure.ErrStopped) {
			return // The node or client has stopped, so this replica's leases will soon expire too.
		}
		if err != nil && f.life.Err() == nil {
			f.cfg.Logger.Debug("watch failed; listing the fleet's keys again", "error", err)
			task.Sleep(f.life, task.Retry)
		}
	}
}

// watch lists the fleet's keys, and then applies their changes to the table. It returns nil if it has missed
// events, so that the caller lists the keys again.
func (f *Fleet[T]) watch() error {
	prefix := f.cfg.Name + "/"
	w, err := f.cfg.Cluster.Watch(tenure.WatchOptions{Prefix: prefix, Expiry: state.Keys(f.cfg.Name).Members()})
	if err != nil {
		return err
	}
	defer w.Close()
	if err := f.list(prefix); err != nil {
		return err
	}
	f.setWatching(w)
	defer f.setWatching(nil)
	for changes := []tenure.Event(nil); ; {
		e, err := w.Next(f.life)
		if err != nil {
			return err
		}
		if e.Kind == tenure.EventMissed {
			return nil
		}
		if e.Record.Owner != f.me {
			f.clock.Observe(e.Record)
		}
		changes = append(changes, e)
		if !w.More() {
			f.monitor.noteOrders(f.tenants.Observe(changes))
			f.planner.Wake()
			changes = changes[:0]
			runtime.Gosched() // A flood of changes must not starve the lease renewals.
		}
	}
}

func (f *Fleet[T]) setWatching(w tenure.Watch) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.watching = w
}

// list rebuilds the table from the cluster's keys.
func (f *Fleet[T]) list(prefix string) error {
	table, now := state.NewTable(f.cfg.Name), time.Now()
	if f.cfg.Tenants.demand != nil {
		table.SetOnDemand()
	}
	var hints []string
	err := keyspace.Each(f.life, f.cfg.Cluster, prefix, func(v tenure.View) {
		table.List(v, now)
		if keys.Split(v.Record.Key).Kind == keys.Alarm {
			hints = append(hints, v.Record.Key)
		}
	})
	if err != nil {
		return err
	}
	f.tenants.Replace(table, hints)
	select {
	case <-f.ready:
	default:
		close(f.ready)
	}
	f.planner.Wake() // The planner may have started its round with the previous table.
	return nil
}

// prune regularly frees what sleeping tenants and departed replicas leave in memory.
func (f *Fleet[T]) prune() {
	for task.Sleep(f.life, f.cfg.TTL); f.life.Err() == nil; task.Sleep(f.life, f.cfg.TTL) {
		f.tenants.Prune()
	}
}

// read calls get with the table locked, and returns its result.
func read[T, V any](f *Fleet[T], get func(*state.Table) V) (v V) {
	f.tenants.WithTable(func(t *state.Table) { v = get(t) })
	return v
}
