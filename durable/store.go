package durable

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// A Store holds one log for each key. It has no state of its own, so any number of
// processes can share a backend. Its methods can be called concurrently.
//
// A key is any text that passes [tenure.ValidateKey]. It need not equal the lease's
// key, but it must always be used with leases on the same key of the same cluster.
// Give each fleet its own directory, schema or prefix.
type Store struct{ backend *retryingBackend }

// New returns a store on the backend. It does no I/O; see [Probe].
func New(backend Backend) *Store { return &Store{withRetries(backend)} }

// forKey validates the arguments of an operation that needs a lease.
func (s *Store) forKey(key string, lease *holder.Lease) (keyStore, error) {
	if lease == nil {
		return keyStore{}, &tenure.InvalidError{Field: "lease", Value: "nil", Bound: "a held lease"}
	}
	return keyStore{s.backend, keyID(key)}, cmp.Or(tenure.ValidateKey(key), lease.AssertHeld())
}

// Erase deletes a key's log, and can be used as fleet.Config.Erase. After it returns
// nil the data is never read again. After an error the log is either whole or erased,
// and the call can be repeated.
//
// A small head remains permanently to fence off earlier owners, even for a key that
// never existed. Creating the key again takes a new lease.
func (s *Store) Erase(ctx context.Context, key string, lease *holder.Lease) error {
	k, err := s.forKey(key, lease)
	if err == nil {
		err = k.erase(ctx, lease.Epoch())
	}
	return opError("erase", key, err)
}

func (k keyStore) erase(ctx context.Context, epoch uint64) error {
	erased := head{seal: epoch}
	for {
		h, version, err := k.readHead(ctx)
		if err != nil {
			return err
		}
		if h.seal > erased.seal {
			return sealedError(epoch, h.seal)
		}
		if _, err = k.swapHead(ctx, version, erased); err == nil {
			return k.deleteObsolete(ctx, erased)
		}
		if !errors.Is(err, errSuperseded) {
			return err
		}
	}
}

// Sweep deletes the objects that crashed or paused owners left behind, for all keys.
// It needs no lease and is safe at any time. It skips keys in an unknown format. If
// some keys fail, it sweeps the others and reports the first failure.
func (s *Store) Sweep(ctx context.Context) error {
	var first error
	failed := 0
	for id, err := range s.backend.IDs(ctx) {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return fmt.Errorf("durable: sweep: %w", err)
		}
		if !isID(id) {
			continue
		}
		if err := (keyStore{s.backend, id}).sweep(ctx); err != nil && !errors.Is(err, ErrUnknownFormat) {
			first = cmp.Or(first, err)
			failed++
		}
	}
	if first != nil {
		return fmt.Errorf("durable: sweep failed for %d of the keys; first error: %w", failed, first)
	}
	return nil
}
