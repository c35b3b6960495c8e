package fleet

import (
	"context"
	"errors"
	"sync"
	"time"

	"example.com/tenure/holder"
)

// An openTenant is one that this replica owns and has opened.
type openTenant[T any] struct {
	tenant string
	lease  *holder.Lease
	opened context.Context // that Open got: it ends when the lease does, also if that is resumed
	took   time.Duration   // Open
	value  T

	// ctx ends when work that is under way has held the tenant up for too long.
	ctx    context.Context
	cancel context.CancelCauseFunc

	parting   bool          // it is being given up; guarded by the fleet's lock, as are the next
	final     bool          // it is over, also if who was to take it over gives up
	abandoned bool          // its lease may not be released when it is over
	free      time.Time     // when others can have it, if it is abandoned
	over      chan struct{} // closed when it is not open here any more

	mu      sync.Mutex
	held    bool          // requests that come are held back
	running int           // requests
	idle    chan struct{} // closed when none runs; nil unless somebody waits for that
}

// enter lets a request in, unless requests are held back. One that a request of
// the same tenant makes always gets in: the other would never end.
func (p *openTenant[T]) enter(nested bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.held && !(nested && p.running > 0) {
		return false
	}
	p.running++
	return true
}

func (p *openTenant[T]) leave() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.running--; p.running == 0 && p.idle != nil {
		close(p.idle)
		p.idle = nil
	}
}

// hold says whether requests that come are held back.
func (p *openTenant[T]) hold(held bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held = held
}

// quiet returns a channel that is closed when no request runs.
func (p *openTenant[T]) quiet() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.idle == nil {
		p.idle = make(chan struct{})
	}
	if idle := p.idle; p.running > 0 {
		return idle
	}
	idle := p.idle
	close(idle)
	p.idle = nil
	return idle
}

// errMoved ends requests that hold a tenant up which is to go.
var errMoved = errors.New("the tenant has to move, and waited long enough for this request")
