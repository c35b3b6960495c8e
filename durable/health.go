package durable

import (
	"context"
	"errors"
	"fmt"
)

// Check reads one head from the backend, and then returns the error of [Store.Status].
// It thus notices an outage without any traffic, and a full store after a failed write.
// Use it as fleet.Config.Check.
func (s *Store) Check(ctx context.Context) error {
	if _, _, err := s.backend.Head(ctx, keyID("")); err != nil && !errors.Is(err, ErrAbsent) {
		return fmt.Errorf("durable: head: %w", err)
	}
	return s.Status().Err
}
