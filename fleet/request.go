package fleet

import (
	"context"
	"errors"
	"fmt"

	"example.com/tenure/internal/fleet/link"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/tenanterr"
)

// ErrNoTenant says that the fleet has no such tenant.
var ErrNoTenant = tenanterr.ErrNoTenant

// ErrBroken, as the cause of an error of a request, says that what Open returned
// for the tenant is of no use any more. The tenant is closed, and opened anew by the
// same replica.
var ErrBroken = tenanterr.ErrBroken

// An ElsewhereError says that another replica serves the tenant.
type ElsewhereError struct {
	Tenant string
	Owner  Owner

	isNew   bool            // nobody is known to serve it: the owner is who should
	decides bool            // its ErrNoTenant comes from Exists or Open, and not from a stale table
	gone    context.Context // the peer's
	id      string          // the peer's owner
	advert  link.Advert
}

// elsewhere is for a peer that runs.
func elsewhere(tenant string, p *state.Peer) *ElsewhereError {
	return &ElsewhereError{Tenant: tenant, Owner: Owner{Replica: p.Replica, Addr: p.Addr}, gone: p.Gone(), id: p.Owner, advert: link.Advert(p.Attrs.Get(advertAttr))}
}

// Error names the tenant, and the replica to ask.
func (e *ElsewhereError) Error() string {
	return fmt.Sprintf("%s: served by %s: send the request to %s", e.Tenant, e.Owner.Replica, e.Owner.Addr)
}

// Do calls work with what Open returned for the tenant, between two looks at its
// lease: nil says that work returned nil and that nobody else could have served
// the tenant meanwhile, so that what it did may be acknowledged. While the
// tenant is on its way to this replica Do waits, at most for the Patience.
//
// The error is an [*ElsewhereError] if another replica serves the tenant, or is to
// do so because it is new; it
// matches [ErrNoTenant] if none does because there is no such tenant,
// [tenure.ErrUnavailable] if nobody served it in time, and [tenure.ErrFenced] if
// the lease ended while work ran: it may have been done or not then. Else it is
// what work returned.
//
// The context that work gets is ctx, ended also with the lease, and when the
// tenant has to move and has waited for it long enough.
func (f *Fleet[T]) Do(ctx context.Context, tenant string, work func(ctx context.Context, t T) error) error {
	p, err := f.resolve(ctx, &query{tenant: tenant})
	if err != nil {
		return err
	}
	return f.do(ctx, p, work)
}

func (f *Fleet[T]) do(ctx context.Context, p *openTenant[T], work func(ctx context.Context, t T) error) error {
	defer p.leave()
	request := &requestContext{Context: ctx, tenant: p.tenant, lease: p.lease, tenancy: p.ctx}
	defer request.end()
	err := p.lease.Do(ctx, func(context.Context) error { return work(request, p.value) })
	if cause := context.Cause(p.ctx); err != nil && cause != nil && !errors.Is(err, cause) { // a database says only that it was cancelled
		err = fmt.Errorf("%w: %w", cause, err)
	}
	if errors.Is(err, ErrBroken) {
		f.reopen(p)
	}
	return err
}

// inside is the key of a context that belongs to a request of the tenant. The
// zero value stands for any tenant.
type inside struct{ tenant string }
