package virtual

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"

	"github.com/hashicorp/raft"

	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/node"
)

// startTwins starts a second process with each node's name, as an operator might who believes
// that the node is dead. The twin has an empty disk or a copy of the node's. It may be refused,
// and must change nothing.
func (a *arena) startTwins(f *plan.Fault, names []string) func() {
	return each(names, func(name string) func() {
		s, where := a.nodes[name], name+"-twin"
		host, disk := a.net.Host(where), NewDisk(a.plan.Seed+uint64(f.At), func(uint64) {}, func() {})
		meet := func() {}
		original, run := s.running()
		member := original != nil && original.Status().ClusterID != "" // else either may be let in
		if f.Kind == plan.CopiedFolder {
			// If the copy joined first, the original would rightly be refused until an operator emptied it.
			if !member && len(a.changing) > 0 {
				a.note("the disk of " + name + " was not copied: the node has not rejoined yet")
				return meet
			}
			if err := s.disk().copyTo(disk); err != nil {
				a.note("the disk of " + name + " was not copied: " + err.Error())
				return meet
			}
			if disk.draw(2) == 0 && voters(a.ctx, disk) > 1 { // only the others can tell the copy that the original runs
				meet = a.cut(where, []string{name})
			}
		}
		undisturbed := s.undisturbed(run)
		cfg := a.config(name, addr(where))
		cfg.Storage, cfg.Network, cfg.Clock = disk, host, a.newClock(where)
		twin, err := node.Open(a.ctx, cfg)
		if err != nil {
			a.note("a second " + name + " is refused: " + err.Error())
			return meet
		}
		return func() {
			if twin.Ready() == nil && member && undisturbed() {
				a.breach(name, "is running, but a second process with its ID also serves")
			}
			host.Die()
			disk.Crash()
			meet()
			a.left.Go(func() { _ = twin.Close() }) // fails, because its disk is gone
		}
	})
}

// voters counts the voters in a disk's configuration.
func voters(ctx context.Context, d *Disk) (count int) {
	info, _ := node.BackupStopped(ctx, d, io.Discard) // a disk that can't be read knows none
	for _, m := range info.Members {
		if m.Voter {
			count++
		}
	}
	return count
}

// copyTo atomically copies a disk that is in use to an empty one.
func (d *Disk) copyTo(empty *Disk) error {
	d.mu.Lock()
	u, values := d.use, slices.Collect(maps.Keys(d.values))
	d.mu.Unlock()
	if u == nil {
		return errCrashed
	}
	u.mu.Lock() // nothing is written meanwhile
	defer u.mu.Unlock()
	if u.over {
		return errCrashed
	}
	to, err := empty.kept.Open()
	if err != nil {
		return err
	}
	return errors.Join(copyLog(to, u.stores), copyValues(to, u.stores, values), copySnapshots(to, u.stores), to.Close())
}

func copyLog(to, from node.Stores) error {
	first, err := from.Log.FirstIndex()
	if err != nil {
		return err
	}
	last, err := from.Log.LastIndex()
	if err != nil || last == 0 {
		return err
	}
	for i := first; i <= last; i++ {
		var entry raft.Log
		if err := errors.Join(from.Log.GetLog(i, &entry), to.Log.StoreLog(&entry)); err != nil {
			return err
		}
	}
	return nil
}

func copyValues(to, from node.Stores, names []string) error {
	for _, name := range names {
		value, err := from.Stable.Get([]byte(name))
		if err != nil {
			continue // it was never written
		}
		if err := to.Stable.Set([]byte(name), value); err != nil {
			return err
		}
	}
	return nil
}

func copySnapshots(to, from node.Stores) error {
	snapshots, err := from.Snapshots.List()
	if err != nil {
		return err
	}
	for _, s := range slices.Backward(snapshots) { // the oldest first
		_, content, err := from.Snapshots.Open(s.ID)
		if err != nil {
			return err
		}
		sink, err := to.Snapshots.Create(s.Version, s.Index, s.Term, s.Configuration, s.ConfigurationIndex, nil)
		if err != nil {
			return err
		}
		_, err = io.Copy(sink, content)
		if err := errors.Join(err, content.Close(), sink.Close()); err != nil {
			return err
		}
	}
	return nil
}
