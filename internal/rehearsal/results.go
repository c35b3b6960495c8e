package rehearsal

import (
	"fmt"
	"maps"
	"math"
	"slices"
)

// upToDate counts the migrations of a tenant that opens without running any.
const upToDate = math.MaxInt32

// A result is the outcome of migrating one copy.
type result struct {
	completed int32 // migrations before the attempt
	refusal   error
}

// results has the result of each tenant.
type results map[string]result

// count considers the tenants that have completed at least that many migrations.
func (all results) count(completed int32) (passed, failed int) {
	for _, r := range all {
		switch {
		case r.completed < completed:
		case r.refusal == nil:
			passed++
		default:
			failed++
		}
	}
	return passed, failed
}

func (all results) suffice() bool {
	passed, _ := all.count(upToDate)
	_, failed := all.count(math.MinInt32)
	return passed >= enoughTenants && failed == 0
}

// refusal blames the release if several tenants fail, and they are the majority of those that
// have come as far. A tenant that has slept through a migration cannot show that it was edited.
func (all results) refusal() error {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		r := all[name]
		passed, failed := all.count(r.completed)
		if r.refusal != nil && failed > max(passed, 1) {
			return fmt.Errorf("%d of %d sampled tenants would not open, such as %.64q: %w", failed, len(all), name, r.refusal)
		}
	}
	return nil
}
