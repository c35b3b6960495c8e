package fleet

import (
	"context"

	"example.com/tenure/internal/fleet/local"
)

// Delete deletes a tenant of an [OnDemand] fleet. It holds new requests, waits
// for running ones, closes the tenant and calls Config.Erase under a new epoch.
// It calls neither Exists nor Open, so a damaged or unknown tenant can be deleted.
//
// After nil, the tenant's data is never read again. After an error it is whole
// or empty: call Delete again. A later request opens an empty tenant unless Open
// rejects the name, so remove the account first.
//
// Like [Fleet.Do], Delete returns an [*ElsewhereError] if another replica is
// responsible. The error matches [errors.ErrUnsupported] if the fleet is not
// on-demand, if Erase is nil, or if ctx belongs to a request of the same tenant.
func (f *Fleet[T]) Delete(ctx context.Context, tenant string) error {
	return f.tenants.Delete(ctx, &local.Query{Tenant: tenant})
}
