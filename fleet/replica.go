package fleet

import (
	"errors"
	"maps"
	"runtime"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

const (
	// collect is for how long changes are collected: what goes in one batch is
	// seen piece by piece.
	collect = 10 * time.Millisecond
	// restPerTending keeps a replica from spending more than a part of a
	// processor on that.
	restPerTending = 10
	// tendings is how many times a TTL a replica looks after what it has.
	tendings = 3
)

// follow keeps the table, by a watch, for as long as the fleet lives.
func (f *Fleet[T]) follow() {
	for f.life.Err() == nil {
		err := f.watch()
		if errors.Is(err, tenure.ErrStopped) {
			return // nothing is owned for much longer either
		}
		if err != nil && f.life.Err() == nil {
			f.cfg.Logger.Debug("watch failed; listing the fleet's keys again", "error", err)
			task.Sleep(f.life, task.Retry)
		}
	}
}

// watch lists the fleet's keys and takes in their changes, until it misses some.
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
		if changes = append(changes, e); !w.More() {
			f.observe(changes)
			changes = changes[:0]
			runtime.Gosched() // renewals go first, however many changes there are
		}
	}
}

func (f *Fleet[T]) setWatching(w tenure.Watch) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.watching = w
}

// list makes the table anew.
func (f *Fleet[T]) list(prefix string) error {
	table, now := state.NewTable(f.cfg.Name), time.Now()
	if f.demand != nil {
		table.SetOnDemand()
	}
	if err := state.Each(f.life, f.cfg.Cluster, prefix, func(v tenure.View) { table.List(v, now) }); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.table.Replace(table)
	if f.leaves() {
		f.table.MarkLeaving(f.me)
	}
	f.changedAll()
	select {
	case <-f.ready:
	default:
		close(f.ready)
	}
	f.reconcileAll()
	return nil
}

// reconcileAll acts on the whole table. The caller holds the lock.
func (f *Fleet[T]) reconcileAll() {
	for t := range f.table.All() {
		if f.openTenants[t.Name] != nil || t.Planned() || t.Owner != nil && t.Owner.Owner == f.me {
			f.reconcile(t)
		}
	}
	f.adopt()
	f.wake()
	f.planner.Wake() // it may have begun with the table of before
}

// observe takes in the changes that one log entry made, or that a member is late.
func (f *Fleet[T]) observe(changes []tenure.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	for _, e := range changes {
		var t *state.Tenant
		if e.Index != 0 {
			t = f.table.Put(e.Record, now)
		} else {
			f.table.NoteExpiry(e, now)
			f.wake()
		}
		if t != nil {
			f.changed(t.Name)
			f.reconcile(t)
			continue
		}
		f.changedAll() // a member's tenants may be served no more, or again
	}
	f.changed("")
	f.adopt()
	if f.table.HasOrphans() {
		f.wake()
	}
	f.planner.Wake()
}

// reconcile does what a tenant asks of this replica now. It is called with the lock
// held, whenever something about the tenant has changed.
func (f *Fleet[T]) reconcile(t *state.Tenant) {
	p, to := f.openTenants[t.Name], t.Taker
	switch taking := f.taking[t.Name]; {
	case taking != nil:
		if !taking.ready && f.inVain(t, taking) {
			taking.vain = true
			taking.cancel()
		}
	case p != nil && p.lease.Err() != nil: // lost
		p.cancel(p.lease.Err())
		f.giveUp(p, nil)
	case p != nil && t.Retired && !p.revived:
		f.giveUp(p, nil)
	case p != nil && to.Runs() && to.Owner != f.me && t.Epoch >= p.lease.Epoch():
		f.giveUp(p, to)
	case p != nil && p.opened.Err() != nil && p.lease.AssertHeld() == nil:
		f.giveUp(p, nil) // it was cut off and has the lease again, but what Open began has ended
	case p != nil || !f.joined || f.life.Err() != nil:
	case t.Owner != nil && t.Owner.Owner == f.me:
		f.noteGrant(t)
	default:
		if to, _ := t.Proposed(); to != nil && to.Owner == f.me && f.table.Takes(to) && !t.Retired && (f.demand == nil || t.Served()) {
			f.take(t.Name, true)
		}
	}
}

// inVain reports whether this replica has to stop to get ready for a tenant, or to queue for it.
func (f *Fleet[T]) inVain(t *state.Tenant, taking *taking) bool {
	switch {
	case f.table.Vacates(f.table.Peer(f.me)) != "":
		return true // it may have no tenants any more
	case taking.planned:
		// Its owner has gone, or another replica was faster: nobody is to wait until this one
		// is ready.
		return t.Epoch != taking.epoch || t.Abandoned()
	}
	// Somebody else was first, or is not dead after all; or this replica was given what it
	// queues for.
	return t.Served() && t.Epoch > t.Over && (t.Owner.Owner != f.me || time.Since(t.Since) > f.cfg.TTL/tendings)
}

// leaveQueues stops what this replica does in vain for tenants that it doesn't have. It is
// called with the lock held.
func (f *Fleet[T]) leaveQueues() {
	for name := range f.taking {
		f.reconcile(f.table.Tenant(name))
	}
}

// checkLeases finds the leases that were lost, and those that are this replica's and that
// nobody here has.
func (f *Fleet[T]) checkLeases() {
	for task.Sleep(f.life, f.cfg.TTL/tendings); f.life.Err() == nil; task.Sleep(f.life, f.cfg.TTL/tendings) {
		f.mu.Lock()
		for name, p := range f.openTenants {
			if p.opened.Err() != nil { // its gate has closed
				f.reconcile(f.table.Tenant(name))
			}
		}
		for _, t := range f.table.Peer(f.me).Tenants {
			if t.Taker != nil || f.openTenants[t.Name] == nil {
				f.reconcile(t)
			}
		}
		f.adopt()
		f.mu.Unlock()
	}
}

// wake has the tenants without an owner looked at.
func (f *Fleet[T]) wake() { signal(f.woken) }

// nextChange returns a channel that is closed when something about the tenant
// changes; "" is any tenant. It is called with the lock held.
func (f *Fleet[T]) nextChange(tenant string) <-chan struct{} {
	c := f.changes[tenant]
	if c == nil {
		c = make(chan struct{})
		f.changes[tenant] = c
	}
	return c
}

// changed wakes who waits for a change. It is called with the lock held.
func (f *Fleet[T]) changed(tenant string) {
	for _, name := range []string{tenant, ""} {
		if c := f.changes[name]; c != nil {
			close(c)
			delete(f.changes, name)
		}
	}
}

// changedAll wakes all waiters. The caller holds the lock.
func (f *Fleet[T]) changedAll() {
	if len(f.changes) == 0 {
		return
	}
	for _, c := range f.changes {
		close(c)
	}
	f.changes = make(map[string]chan struct{})
}

// prune regularly frees what sleeping tenants and departed replicas leave in memory.
func (f *Fleet[T]) prune() {
	for task.Sleep(f.life, f.cfg.TTL); f.life.Err() == nil; task.Sleep(f.life, f.cfg.TTL) {
		f.mu.Lock()
		f.table.Prune(f.me, f.inUse, time.Now())
		maps.DeleteFunc(f.failures, func(name string, _ int) bool { return f.table.Lookup(name) == nil })
		f.changedAll() // drops the channels whose waiters have left
		f.mu.Unlock()
	}
}

// setWarming notes whether the Warm of a tenant runs.
func (f *Fleet[T]) setWarming(name string, warming bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if delete(f.warming, name); warming {
		f.warming[name] = true
	}
}
