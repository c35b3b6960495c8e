package task

import (
	"context"
	"maps"
	"slices"

	"example.com/tenure/holder"
)

// Signs is a set of sign keys that one goroutine keeps up to date. The zero
// value is empty.
type Signs struct{ held map[string]*holder.Lease }

// Set acquires the given keys and then releases all others. The next call
// retries keys that could not be acquired or were lost.
func (s *Signs) Set(ctx context.Context, g *Group, h *holder.Holder, keys []string) {
	if len(keys)+len(s.held) == 0 {
		return
	}
	held := make(map[string]*holder.Lease, len(keys))
	var missing []string
	for _, key := range keys {
		if lease := s.held[key]; lease != nil && lease.Err() == nil {
			held[key] = lease
			delete(s.held, key)
		} else {
			missing = append(missing, key)
		}
	}
	if len(missing) > 0 {
		ctx, cancel := context.WithTimeout(ctx, g.TTL)
		defer cancel()
		for _, r := range h.AcquireMany(ctx, missing, Sign) {
			if r.Err == nil {
				held[r.Key] = r.Lease
			}
		}
	}
	g.ReleaseAll(s.Take())
	s.held = held
}

// Take empties the set and returns its leases for the caller to release.
func (s *Signs) Take() []*holder.Lease {
	leases := slices.Collect(maps.Values(s.held))
	s.held = nil
	return leases
}
