package fleet

import (
	"context"
	"errors"
	"time"

	"example.com/tenure/holder"
)

// A tenancy is a tenant that this replica owns and has opened.
type tenancy[T any] struct {
	tenant string
	lease  *holder.Lease
	opened context.Context // that Open got: it ends when the lease does, also if that is resumed
	took   time.Duration   // Open
	value  T

	// ctx ends when work that is under way has held the tenant up for too long.
	ctx    context.Context
	cancel context.CancelCauseFunc

	parting   bool          // it is being given up; guarded by the fleet's lock, as are the next
	broken    bool          // a request returned ErrBroken
	final     bool          // it is over, also if who was to take it over gives up
	abandoned bool          // its lease may not be released when it is over
	free      time.Time     // when others can have it, if it is abandoned
	over      chan struct{} // closed when it is not open here any more

	revived bool // it was opened although it is retired, and the mark has been removed

	// These are set in on-demand fleets only, under the fleet's lock.
	slot     *slot
	idle     *time.Timer
	deletion deletion // not nil if it is closed to be deleted

	requests admission
}

// An openTenant is one request's access to a tenancy.
type openTenant[T any] struct {
	*tenancy[T]
	request request
}

// enter admits a request, or returns nil if it has to wait.
func (p *tenancy[T]) enter(ctx context.Context, q *query) *openTenant[T] {
	if p.lease.AssertHeld() != nil || p.opened.Err() != nil {
		return nil // another replica may have the tenant, or what Open started has stopped
	}
	o := &openTenant[T]{tenancy: p, request: request{route: q.route}}
	if !p.requests.enter(ctx, q, &o.request) {
		return nil
	}
	return o
}

// leave ends the request.
func (o *openTenant[T]) leave() { o.requests.leave(&o.request) }

// errMoved ends requests that hold a tenant up which is to go.
var errMoved = errors.New("the request was cancelled because its tenant has to move or close")
