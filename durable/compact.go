package durable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable/internal/contract"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/clocks"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/sqlitehook"
)

const (
	compactingKeys = 4 // each needs a temporary file
	compactionTTL  = 3 * time.Second
	clusterTimeout = 10 * time.Second
)

// Compact rewrites the logs of sleeping SQLite tenants that still hold an expired state, so
// that the next [Store.Sweep] deletes it. It runs no code of the service, and changes no
// bookmark. It does nothing unless the store is bound to a fleet and has had a retention, and
// the program links package sqlitedb. Other logs hold such states until their next checkpoint.
//
// It reads the replicas' clocks for that Sweep, but needs the cluster only if it finds such a
// tenant. It holds the lease only to seal the log, and leaves a tenant that wakes meanwhile to its
// owner. It needs space for up to four databases in [os.TempDir]. If some keys fail, it compacts
// the others.
func (s *Store) Compact(ctx context.Context, cluster Cluster) error {
	id, err := s.checkIdentity(ctx)
	if err != nil {
		return fmt.Errorf("durable: compact: %w", err)
	}
	if id.Retention == 0 || id.Fleet == "" || id.Copy || sqlitehook.NewDatabase == nil {
		return nil
	}
	last, err := s.LastSweep(ctx)
	if err != nil {
		return err
	}
	if lag := last.Sub(s.now()); lag > maxClockLead { // recent writes would seem to be from the future
		return fmt.Errorf("durable: compact: this host's clock is %v behind the last sweep; check the clocks", lag.Round(time.Second))
	}
	c := &compaction{binding: binding{s, cluster, keys.Fleet(id.Fleet)}}
	if cluster != nil && s.now().Sub(last) > clocks.Slack {
		limited, cancel := context.WithTimeout(ctx, clusterTimeout)
		_ = c.compareClocks(limited) // the next Sweep also compares with the last one's time
		cancel()
	}
	c.connect = sync.OnceValue(func() error { return c.createHolder(ctx) })
	defer c.closeHolder(ctx)
	var failed failures
	for keyErr, err := range inParallel(ctx, compactingKeys, s.keyIDs(ctx), c.compactIfDue) {
		var cause clusterError
		if errors.As(keyErr, &cause) {
			err = cause
		}
		if err != nil {
			return fmt.Errorf("durable: compact: %w", err)
		}
		if !isLeftToOthers(keyErr) {
			failed.add(keyErr)
		}
	}
	return failed.err("compact")
}

// isLeftToOthers reports whether err means that a key has an owner, is dead or is too new.
func isLeftToOthers(err error) bool {
	for _, reason := range []error{tenure.ErrHeld, ErrSealed, ErrNotFound, ErrForgotten, ErrUnknownFormat} {
		if errors.Is(err, reason) {
			return true
		}
	}
	return false
}

// A clusterError would recur for every key.
type clusterError struct{ error }

func (e clusterError) Unwrap() error { return e.error }

// A compaction is one call of Compact.
type compaction struct {
	binding
	connect func() error // sets the following fields
	holder  *holder.Holder
	option  holder.Option
}

// createHolder refuses another cluster, whose epochs would lock the fleet out of its keys.
func (c *compaction) createHolder(ctx context.Context) error {
	if err := c.validate(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	marks, err := c.marks(ctx)
	if err != nil {
		return err
	}
	if len(marks) != 1 || marks[0] != c.store.id() {
		return fmt.Errorf("%w: the cluster does not name it as the store of fleet %s; check the cluster's address", ErrWrongStore, c.fleet)
	}
	page, err := c.cluster.List(ctx, tenure.Listing{Prefix: c.fleet.DemandMark(), Limit: 1})
	if err != nil {
		return err
	}
	if len(page.Views) > 0 && page.Views[0].Record.Key == c.fleet.DemandMark() {
		c.option = holder.Unrecorded
	}
	c.holder, err = holder.New(holder.Config{Store: c.cluster, Replica: "tenure-compact", TTL: compactionTTL, DisableLifeline: true})
	return err
}

func (c *compaction) closeHolder(ctx context.Context) {
	if c.holder == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = c.holder.Close(ctx) // otherwise the leases expire
}

func (c *compaction) acquire(ctx context.Context, key string) (*holder.Lease, error) {
	if err := c.connect(); err != nil {
		return nil, clusterError{err}
	}
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	lease, err := c.holder.Acquire(ctx, key, c.option)
	if errors.Is(err, tenure.ErrUnavailable) {
		return nil, clusterError{err}
	}
	return lease, err
}

func (c *compaction) compactIfDue(ctx context.Context, id string) error {
	k := c.store.at(id)
	info, h, _ := k.describe(ctx)
	if info.Err != nil || !h.hasHistory() || h.lost() || !strings.HasPrefix(info.Lease, c.fleet.Tenant("")) {
		return info.Err
	}
	first, err := c.store.expiredStart(ctx, k, h)
	if err == nil && first != nil {
		err = c.compact(ctx, info, first)
	}
	return opError("compact", info.Key, err)
}

// expiredStart returns the first part or record of a log that may hold an expired state, and
// otherwise nil. It also returns nil if an owner has replaced the log since h was read.
func (s *Store) expiredStart(ctx context.Context, k keyStore, h head) ([]byte, error) {
	id, err := s.checkIdentity(ctx) // the retention may have changed since the first key
	if err != nil || id.Retention == 0 {
		return nil, err
	}
	e, since := s.expiry(id), h.lineage.Since
	layered := len(h.snapshot.bases) > 0
	if layered && e.isRecent(since) {
		if since, err = k.baseReplacedSince(ctx, h); err != nil {
			return nil, err
		}
	}
	if e.isRecent(since) {
		return nil, nil
	}
	var start []byte
	// A full snapshot without a segment has no earlier state, but its time may need correcting.
	if h.snapshot.parts == 0 || !layered && since <= e.horizon {
		var first segment
		if first, err = k.getSegment(ctx, h.segment(h.first)); err == nil {
			start = first.records[0]
		}
	}
	if err == nil && h.snapshot.parts > 0 {
		start, err = k.get(ctx, h.snapshot.part(0))
	}
	if errors.As(err, new(missingError)) {
		return nil, nil
	}
	return start, err
}

// compact is an Open and a checkpoint. Like those of a paused owner, they need no open gate: a
// successor's seal makes their swaps fail.
func (c *compaction) compact(ctx context.Context, info KeyInfo, start []byte) error {
	db, err := sqlitehook.NewDatabase(start)
	if db == nil {
		return err
	}
	defer db.Close()
	lease, err := c.acquire(ctx, info.Lease)
	if err != nil {
		return err
	}
	release := sync.OnceFunc(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), clusterTimeout)
		defer cancel()
		_ = lease.Release(ctx) // otherwise it expires
	})
	defer release()
	l, err := c.store.Open(ctx, info.Key, lease, Options{
		Restore:  db.Restore,
		Apply:    func(_ uint64, record []byte) error { return db.Apply(record) },
		Progress: func(Position) { release() },
	})
	if err != nil {
		return err
	}
	l.compacting = true
	if state := db.Snapshot(); state != nil {
		err = l.checkpoint(ctx, l.end.seq, contract.Unchanged{Reader: state})
	}
	return cmp.Or(err, l.Close())
}
