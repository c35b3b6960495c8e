package virtual

import (
	"errors"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/node"
)

// startStaleCopies moves nodes to a new address and then boots their old hosts.
// Each old copy must stop. Half the time the moved nodes are down by then, so that
// only the other nodes can report the move.
func (a *arena) startStaleCopies(f *plan.Fault, names []string) func() {
	if len(names) == 0 || len(names) == a.plan.Nodes {
		a.note("stale-copy skipped: it needs a node that moves and one that stays")
		return nil
	}
	if !a.awaitHealthy() {
		return nil
	}
	old := make(map[string]*Disk)
	restart := a.kill(f, names)
	for _, name := range names {
		old[name] = NewDisk(a.plan.Seed+uint64(f.At), func(uint64) {}, func() {})
		if err := a.nodes[name].disk().copyStoppedTo(old[name]); err != nil {
			a.fail("copy the disk of %s: %w", name, err)
		}
		a.nodes[name].setMoved(true)
	}
	restart()
	a.awaitHealthy()

	restart = func() {}
	if old[names[0]].draw(2) == 0 {
		restart = a.kill(f, names)
	}
	var copies sync.WaitGroup
	for name, disk := range old {
		copies.Go(func() { a.runStaleCopy(name, disk) })
	}
	copies.Wait()
	restart()

	return func() {
		defer a.kill(f, names)()
		for _, name := range names {
			a.nodes[name].setMoved(false)
		}
	}
}

// runStaleCopy starts a node at its original address and checks that it stops.
func (a *arena) runStaleCopy(name string, disk *Disk) {
	host := a.net.Host(name)
	cfg := a.config(name, addr(name))
	cfg.Storage, cfg.Network, cfg.Clock, cfg.Logger = disk, host, a.newClock(name+"-stale"), a.nodeLogger(name+"-stale")
	stale, err := node.Open(a.ctx, cfg)
	if err != nil {
		a.note("the stale copy of " + name + " refused to start: " + err.Error())
		return
	}
	limit := max(5*time.Second, 10*time.Duration(a.plan.Election))
	select {
	case <-stale.Done():
		a.note("the stale copy of " + name + " stopped: " + stale.Err().Error())
	case <-time.After(limit):
		a.breach(name, "has moved, but its stale copy is still running after %v", limit)
	}
	host.Die()
	disk.Crash()
	a.left.Go(func() { _ = stale.Close() }) // fails, because its disk is gone
}

// copyStoppedTo is copyTo for a disk that no process has open.
func (d *Disk) copyStoppedTo(empty *Disk) error {
	stores, err := d.Open()
	if err != nil {
		return err
	}
	return errors.Join(d.copyTo(empty), stores.Close())
}
