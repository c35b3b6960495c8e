package durable

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable/internal/contract"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
)

const (
	bindLock     = "lock" // next to the marks; no identity is this short
	bindLockTTL  = 5 * time.Second
	markInterval = 30 * time.Second // between two listings, in case a watch misses a change
)

// A Cluster is the lease cluster of a fleet: a node or a client.
type Cluster interface {
	tenure.Store
	List(ctx context.Context, l tenure.Listing) (tenure.Page, error)
	Watch(o tenure.WatchOptions) (tenure.Watch, error)
}

// Bind checks that this is the store of the named fleet. Call it on every replica before
// the replica joins. The first call records the store's identity in the cluster, and the
// fleet's name in the store.
//
// The error matches [ErrWrongStore] if the fleet has another store, if the store has
// another fleet, or if [Store.CopyTo] made it. See [Store.Adopt] for an intended change.
// A clone made by other means, such as cp or pg_dump, has the same identity and passes.
//
// Bind and [Store.WatchBinding] also read the replicas' clocks. If this host's clock is behind
// them, the Store records their time for each change in the next 10 minutes. If all of them are
// behind the last sweep, it stores the difference, so that those changes do not expire early.
func (s *Store) Bind(ctx context.Context, cluster Cluster, fleet string) error {
	b := binding{s, cluster, keys.Fleet(fleet)}
	err := b.validate()
	if err == nil {
		var bound bool
		if bound, err = b.compare(ctx); err == nil && !bound {
			err = b.locked(ctx, b.record)
		}
	}
	if err == nil {
		err = b.compareClocks(ctx)
	}
	return opError("bind the store to fleet", fleet, err)
}

// WatchBinding blocks until the cluster names other stores for the fleet than it did at
// the last [Store.Bind], whether that succeeded or not. It then returns nil: call Bind
// again, and stop serving if it fails. It outlasts outages of the cluster.
func (s *Store) WatchBinding(ctx context.Context, cluster Cluster, fleet string) error {
	b := binding{s, cluster, keys.Fleet(fleet)}
	if err := b.validate(); err != nil {
		return opError("watch the store of fleet", fleet, err)
	}
	watch, err := cluster.Watch(tenure.WatchOptions{Prefix: b.fleet.Prefix(keys.Store)})
	if err != nil {
		return opError("watch the store of fleet", fleet, err)
	}
	defer watch.Close()
	for seen := s.marks.Load(); ; {
		round, cancel := context.WithTimeout(ctx, markInterval)
		marks, err := b.marks(round)
		if err == nil && seen != nil && !slices.Equal(marks, *seen) {
			cancel()
			return nil
		}
		if err == nil {
			seen = &marks
			_ = b.compareClocks(round) // the next round tries again
			_, err = watch.Next(round)
		}
		cancel()
		if errors.Is(err, tenure.ErrStopped) || err != nil && contract.Sleep(ctx, time.Second) != nil {
			return opError("watch the store of fleet", fleet, cmp.Or(ctx.Err(), err))
		}
	}
}

// Adopt makes this store the named fleet's, in place of any other. Use it after
// [Store.CopyTo], or to start over with an empty store. It refuses an unfinished copy,
// and a fleet that has running replicas.
func (s *Store) Adopt(ctx context.Context, cluster Cluster, fleet string) error {
	b := binding{s, cluster, keys.Fleet(fleet)}
	err := b.validate()
	if err == nil {
		err = b.locked(ctx, b.adopt)
	}
	return opError("adopt the store for fleet", fleet, err)
}

// A binding relates a store's identity to the marks FLEET/store/IDENTITY in a cluster.
type binding struct {
	store   *Store
	cluster Cluster
	fleet   keys.Fleet
}

func (b binding) validate() error {
	if b.cluster == nil {
		return &tenure.InvalidError{Field: "cluster", Value: "nil", Bound: "a node or a client"}
	}
	if b.fleet == "" || strings.Contains(string(b.fleet), "/") || tenure.ValidateKey(b.fleet.Key(keys.Store, rand.Text())) != nil {
		return &tenure.InvalidError{Field: "fleet", Value: fmt.Sprintf("%.80q", b.fleet), Bound: "the name of a fleet"}
	}
	return nil
}

// marks returns the identities that the cluster has recorded. A free mark counts, because
// restoring a cluster frees every key.
func (b binding) marks(ctx context.Context) (ids []string, err error) {
	prefix := b.fleet.Prefix(keys.Store)
	err = keyspace.Each(ctx, b.cluster, prefix, func(v tenure.View) {
		if id := strings.TrimPrefix(v.Record.Key, prefix); id != bindLock {
			ids = append(ids, id)
		}
	})
	return ids, err
}

// compare fails if the two halves contradict each other, and reports whether both exist.
func (b binding) compare(ctx context.Context) (bound bool, err error) {
	marks, err := b.marks(ctx) // first, because a mark is written after its store
	if err != nil {
		return false, err
	}
	b.store.marks.Store(&marks)
	id, err := b.store.readIdentity(ctx)
	switch {
	case err != nil:
		return false, err
	case len(marks) > 1:
		return false, fmt.Errorf("%w: the cluster names several stores, %s, and this one has identity %s; run 'tenure data adopt' on the right one", ErrWrongStore, strings.Join(marks, " and "), id.name())
	case len(marks) == 1 && marks[0] != id.ID && !id.Copy:
		return false, fmt.Errorf("%w: the fleet's store has identity %s, and this one has %s; all replicas need the same volume, database or bucket; if the change is intended, run 'tenure data adopt'", ErrWrongStore, marks[0], id.name())
	}
	if err := b.accept(id); err != nil || len(marks) == 0 || id.Fleet == "" {
		return false, err
	}
	b.store.pinned.Store(&id.ID)
	return true, nil
}

func (b binding) accept(id Identity) error {
	if id.Fleet != "" && id.Fleet != string(b.fleet) {
		return fmt.Errorf("%w: store %s belongs to fleet %q; give each fleet its own directory, schema or prefix", ErrWrongStore, id.ID, id.Fleet)
	}
	return id.live()
}

// record writes the store's half and then the cluster's, so a crash in between is harmless.
func (b binding) record(ctx context.Context) error {
	if bound, err := b.compare(ctx); err != nil || bound {
		return err
	}
	id, err := updateRecord(ctx, b.store.at(identityID), func(id *identityRecord) error {
		if err := b.accept(id.Identity); err != nil || id.Fleet != "" {
			return err // or write it again, because a visible record may not be durable
		}
		id.ID, id.Fleet = cmp.Or(id.ID, rand.Text()), string(b.fleet)
		if err := b.refuseEmpty(ctx); err != nil {
			return err
		}
		return b.compressIfNew(ctx, id)
	})
	if err != nil {
		return err
	}
	if err := keyspace.Mark(ctx, b.cluster, string(b.fleet), b.fleet.Key(keys.Store, id.ID)); err != nil {
		return err
	}
	bound, err := b.compare(ctx) // the lock may have expired
	if err == nil && !bound {
		return fmt.Errorf("%w: the store's identity was removed concurrently; try again", tenure.ErrUnavailable)
	}
	return err
}

// refuseEmpty fails if the fleet has run before, but evidently not on this store.
func (b binding) refuseEmpty(ctx context.Context) error {
	if used, err := b.store.hasKeys(ctx); err != nil || used {
		return err
	}
	if probed, err := b.store.at(probeID).probedByOldRelease(ctx); err != nil || probed {
		return err
	}
	for _, prefix := range []string{b.fleet.Prefix(keys.Tenant), b.fleet.DemandMark()} {
		page, err := b.cluster.List(ctx, tenure.Listing{Prefix: prefix, Limit: 1})
		if err != nil {
			return err
		}
		if len(page.Views) > 0 {
			return fmt.Errorf("%w: it is empty, although the fleet has run before; check its location and volume, or run 'tenure data adopt --empty' to start without data", ErrWrongStore)
		}
	}
	return nil
}

func (b binding) adopt(ctx context.Context) error {
	k := b.store.at(identityID)
	if err := b.refuseRunning(ctx, b.fleet); err != nil {
		return err
	}
	if err := resetIfDamaged[identityRecord](ctx, k); err != nil {
		return err
	}
	id, err := updateRecord(ctx, k, func(id *identityRecord) error {
		if id.Unfinished {
			return fmt.Errorf("%w: it is an unfinished copy; repeat the copy, or if its source is lost, copy it to a new store and adopt that", ErrWrongStore)
		}
		former := cmp.Or(keys.Fleet(id.Fleet), b.fleet)
		if id.Copy {
			former = b.fleet // no replica uses a copy
		}
		*id = identityRecord{Identity: Identity{ID: cmp.Or(id.ID, rand.Text()), Fleet: string(b.fleet), Retention: id.Retention}, storedSettings: id.storedSettings}
		return b.refuseRunning(ctx, former)
	})
	if err != nil {
		return err
	}
	// The new mark comes first: after a crash, two marks refuse every store, and none would accept any.
	if err := keyspace.Mark(ctx, b.cluster, string(b.fleet), b.fleet.Key(keys.Store, id.ID)); err != nil {
		return err
	}
	marks, err := b.marks(ctx)
	for _, mark := range marks {
		if mark != id.ID && err == nil {
			err = keyspace.Unmark(ctx, b.cluster, string(b.fleet), b.fleet.Key(keys.Store, mark))
		}
	}
	if err == nil {
		_, err = b.compare(ctx)
	}
	return err
}

func (b binding) refuseRunning(ctx context.Context, fleet keys.Fleet) error {
	var running []string
	err := keyspace.Each(ctx, b.cluster, fleet.Members(), func(v tenure.View) {
		if v.Record.Held && !v.Expired {
			running = append(running, v.Record.Owner)
		}
	})
	if err == nil && len(running) > 0 {
		return fmt.Errorf("fleet %s has running replicas, such as %s; stop them first", fleet, tenure.Quote(running[0]))
	}
	return err
}

// locked calls f under a lease that it does not renew. The lock only avoids needless
// conflicts, which the second listing of the marks detects.
func (b binding) locked(ctx context.Context, f func(context.Context) error) error {
	ask := tenure.Ask{Key: b.fleet.Key(keys.Store, bindLock), RequestID: rand.Text(), TTL: bindLockTTL, Wait: tenure.MaxWait, OneOff: true}
	owner := string(b.fleet)
	for {
		result := b.cluster.Acquire(ctx, tenure.AcquireRequest{Owner: owner, Asks: []tenure.Ask{ask}})[0]
		var invalid *tenure.InvalidError
		if errors.As(result.Err, &invalid) && invalid.Field == "ttl" && ask.TTL >= 2*tenure.MinTTL { // the cluster allows less
			ask.TTL = (ask.TTL / 2).Truncate(time.Millisecond)
			continue
		}
		if result.Err != nil {
			return result.Err
		}
		err := f(ctx)
		// If the release fails, the lock expires.
		b.cluster.Release(ctx, tenure.ReleaseRequest{Owner: owner, Endings: []tenure.Ending{{Key: ask.Key, Epoch: result.Grant.Record.Epoch}}})
		return err
	}
}
