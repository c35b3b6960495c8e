package local

import (
	"context"
	"errors"
	"fmt"

	"example.com/tenure/holder"
	"example.com/tenure/internal/tenanterr"
)

// A Request is a call that has entered its tenant. The tenant stays open until Run returns.
type Request[T any] struct {
	request
	ctx     requestContext
	tenants *Tenants[T]
	tenancy *tenancy[T]
}

// admit is where every request enters, and Run where it leaves. It returns nil if the
// request has to wait. The caller holds the lock.
func (s *Tenants[T]) admit(ctx context.Context, q *Query, r *record[T]) *Request[T] {
	p := r.tenancy
	if p.lease.AssertHeld() != nil || p.opened.Err() != nil {
		return nil // another replica may have the tenant, or what Open started has stopped
	}
	c := &Request[T]{
		request: request{route: q.Route}, tenants: s, tenancy: p,
		ctx: requestContext{Context: ctx, tenant: r.name, lease: p.lease, tenancy: p.ctx},
	}
	if !p.requests.enter(ctx, q, &c.request) {
		return nil
	}
	if p.slot != nil {
		p.slot.touch(c.began)
	}
	return c
}

// Lease returns the tenant's lease.
func (c *Request[T]) Lease() *holder.Lease { return c.tenancy.lease }

// Run calls work between two checks of the gate, and ends the request.
func (c *Request[T]) Run(work func(ctx context.Context, t T) error) error {
	p := c.tenancy
	defer p.requests.leave(&c.request)
	defer c.ctx.end()
	err := p.lease.Do(c.ctx.Context, func(context.Context) error { return work(&c.ctx, p.value) })
	if cause := context.Cause(p.ctx); err != nil && cause != nil && !errors.Is(err, cause) { // a database says only that it was cancelled
		err = fmt.Errorf("%w: %w", cause, err)
	}
	if errors.Is(err, tenanterr.ErrBroken) {
		c.tenants.Reopen(c.ctx.tenant, err)
	}
	return err
}
