package durable

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/clusterrecord"
)

// A Store holds one log for each key. Any number of processes can share a backend. Its
// methods can be called concurrently.
//
// A key is any text that passes [tenure.ValidateKey]. It need not equal the lease's
// key, but it must always be used with leases on the same key of the same cluster.
// Give each fleet its own directory, schema or prefix, and call [Store.Bind].
//
// A Store limits the memory of all its logs' transfers together, so a process should
// have one Store for each backend.
type Store struct {
	backend   *retryingBackend
	buffers   *buffers
	pinned    atomic.Pointer[string]   // the identity, once this Store has seen it
	marks     atomic.Pointer[[]string] // the cluster's, at the last Bind
	retention atomic.Int64             // at the last read of the identity
	floor     atomic.Pointer[sighting] // the earliest of the fleet's clocks; nil before Bind
	*callbacks
	*recordPart
}

// callbacks are behind a pointer, because a Store must stay comparable.
type callbacks struct {
	now    func() time.Time // the wall clock
	checks sync.Map         // of AddCheck; each key is a *func() error
}

// New returns a store on the backend. It does no I/O; see [Probe].
func New(backend Backend) *Store {
	s := &Store{backend: withRetries(backend), buffers: newBuffers(), callbacks: &callbacks{now: time.Now}}
	s.recordPart = clusterrecord.NewPart(clusterSlot{s}, useSlot{s})
	return s
}

func (s *Store) at(id string) keyStore {
	return keyStore{backend: s.backend, id: id, buffers: s.buffers, stats: &s.backend.stats}
}

// forKey validates the arguments of an operation that needs a lease.
func (s *Store) forKey(key string, lease *holder.Lease) (*claim, error) {
	if lease == nil {
		return nil, &tenure.InvalidError{Field: "lease", Value: "nil", Bound: "a held lease"}
	}
	c := &claim{keyStore: s.at(keyID(key)), store: s, want: keyName{key, lease.Key()}}
	return c, cmp.Or(tenure.ValidateKey(key), lease.AssertHeld())
}

// Erase deletes a key's log and its history, and can be used as fleet.Config.Erase. After it returns
// nil the data is never read again. After an error the log is either whole or erased,
// and the call can be repeated.
//
// After [Store.SetKeepDeleted], it first copies the log. Only [Store.Undelete] reads that copy.
//
// A small head remains permanently to fence off earlier owners, even for a key that
// never existed. Creating the key again takes a new lease.
func (s *Store) Erase(ctx context.Context, key string, lease *holder.Lease) error {
	c, err := s.forKey(key, lease)
	if err == nil {
		err = c.erase(ctx, lease.Epoch())
	}
	return opError("erase", key, err)
}

func (c *claim) erase(ctx context.Context, epoch uint64) error {
	erased := head{seal: epoch}
	for {
		h, version, err := c.inspect(ctx)
		if err != nil {
			return err
		}
		if h.seal > erased.seal {
			return sealedError(epoch, h.seal)
		}
		if c.keepDeleted > 0 && !h.empty() && !h.lost() {
			version, err = c.keepCopy(ctx, h, version, epoch)
		}
		if err == nil {
			version, err = c.publish(ctx, version, erased)
		}
		if err == nil {
			if h.hasHistory() || c.retention != 0 { // the latter covers a repeated call
				err = c.eraseHistory(ctx, epoch)
			}
			deleteErr := c.inBatches(ctx, func(names []string) error { return c.deleteListed(ctx, erased, version, names) })
			if errors.Is(deleteErr, errSuperseded) {
				continue // a rollback may have brought the log back
			}
			return cmp.Or(err, deleteErr)
		}
		if !errors.Is(err, errSuperseded) {
			return err
		}
	}
}
