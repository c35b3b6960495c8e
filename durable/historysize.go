package durable

import (
	"context"
	"fmt"
)

// A sizer is a Backend that can add up the sizes of an ID's objects without reading them.
type sizer interface {
	Size(ctx context.Context, id string) (int64, error)
}

// historyBytes returns the stored size of a key's history, or 0 if the backend cannot tell.
func (s *Store) historyBytes(ctx context.Context, k keyStore) (bytes int64, err error) {
	backend, ok := s.backend.inner.(sizer)
	if !ok {
		return 0, nil
	}
	err = s.backend.retry(ctx, opList, longTimeout, func(ctx context.Context) (err error) {
		bytes, err = backend.Size(ctx, k.attic().id)
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("measure the history: %w", err)
	}
	return bytes, nil
}

// addHistoryBytes completes the description of a key that r has read.
func (s *Store) addHistoryBytes(ctx context.Context, r *reading, info *KeyInfo) {
	if info.Err == nil && r.head.hasHistory() {
		info.HistoryBytes, info.Err = s.historyBytes(ctx, r.keyStore)
	}
}
