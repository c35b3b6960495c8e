package durable

import (
	"context"
	"fmt"
)

// Check reads the store's identity, and then returns the error of [Store.Status]. It thus
// notices an outage or a missing volume without any traffic, and a full store after a
// failed write. Use it as fleet.Config.Check.
func (s *Store) Check(ctx context.Context) error {
	if _, err := s.checkIdentity(ctx); err != nil {
		return fmt.Errorf("durable: %w", err)
	}
	return s.Status().Err
}
