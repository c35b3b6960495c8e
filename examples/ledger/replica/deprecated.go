package replica

import "example.com/tenure/fleet"

// MaxTenants was the limit of Config.Tenants.
//
// Deprecated: There is no limit.
const MaxTenants = 10_000

// Status is the result of [Replica.Status].
//
// Deprecated: Use [fleet.Status].
type Status = fleet.Status
