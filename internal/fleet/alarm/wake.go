package alarm

import (
	"context"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
)

// MemberAttr is the member key parameter of a replica that wakes tenants for alarms.
const MemberAttr = "alarms"

// WakeAfter gives a tenant a hint that only a tenure after the epoch removes. A process that holds
// the tenant's lease calls it before it replaces the tenant's data, and with it the schedule.
func WakeAfter(ctx context.Context, store tenure.Store, fleet keys.Fleet, tenant string, epoch uint64, at time.Time) error {
	return write(ctx, store, fleet, hint{at: instantOf(at), epoch: epoch}.key(fleet, tenant))
}
