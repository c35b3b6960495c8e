package workload

import (
	"context"
	"errors"

	"example.com/tenure/fleet"
	"example.com/tenure/jepsen-lite/plan"
)

// releaseQuarantines acts as the operator once the faults are over. Injected kills can
// quarantine a healthy tenant for longer than a run lasts.
func (p *Process) releaseQuarantines() {
	for p.sleep(2 * p.ttl()) {
		if !p.calm() {
			continue
		}
		ctx, cancel := context.WithTimeout(p.ctx, 2*p.ttl())
		status, _ := fleet.ReadStatus(ctx, p.store, plan.FleetName) // failures are retried in the next round
		for _, q := range status.Quarantined {
			if fleet.Unquarantine(ctx, p.store, plan.FleetName, q.Tenant) == nil {
				p.note(plan.TenantPrefix+q.Tenant, errors.New("released the tenant from quarantine"))
			}
		}
		cancel()
	}
}
