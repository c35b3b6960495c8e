package durable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
)

// HighestEpoch returns the highest epoch that has opened or erased a key, or 0 for an unused
// store. A cluster that replaces a lost one must start above it. HighestEpoch reads the head
// of every key, and skips those that are damaged.
func (s *Store) HighestEpoch(ctx context.Context) (highest uint64, err error) {
	readSeal := func(ctx context.Context, k keyStore) KeyInfo {
		h, _, err := k.readHead(ctx)
		if errors.Is(err, ErrDamaged) {
			return KeyInfo{}
		}
		return KeyInfo{Epoch: h.seal, Err: err}
	}
	for info, err := range s.eachKey(ctx, keyConcurrency, readSeal) {
		if err := cmp.Or(err, info.Err); err != nil {
			return 0, fmt.Errorf("durable: find the highest epoch: %w", err)
		}
		highest = max(highest, info.Epoch)
	}
	return highest, nil
}

// Erased reports whether a key has a seal but no log, as after [Store.Erase]. Unlike [Store.Exists],
// it distinguishes such a key from one that the store has never had.
func (s *Store) Erased(ctx context.Context, key string) (bool, error) {
	h, _, err := s.at(keyID(key)).readHead(ctx)
	return err == nil && h.empty() && h.seal > 0, opError("check", key, err)
}
