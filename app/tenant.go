package app

import (
	"context"
	"database/sql"
	"errors"
	"reflect"
	"sync/atomic"

	"example.com/tenure/internal/fleet/local"
)

var (
	errNested = errors.New("app: Read or Write inside a transaction is refused; use the transaction's own *sql.Tx")
	errEnded  = errors.New("app: the Tenant was used after its handler, job or method returned; schedule a job for background work")
)

// A Tenant is the access of one handler, job or method to a tenant. It is valid until that
// function returns. Its methods can be called concurrently.
type Tenant struct {
	// Name is the tenant's name.
	Name string

	db      *database
	request context.Context // the fleet's, which user code cannot replace
	over    context.Context // cancelled when the request ends or the job times out
	job     string          // empty outside a job
	running atomic.Int32    // transactions that have not returned
	pending atomic.Int32    // transactions that may have seen something that is not durable
	synced  atomic.Bool     // the store has confirmed the tenure during this request
	ended   atomic.Bool
}

// Read calls read with a snapshot of the database. It returns once all that the snapshot
// shows is durable. Reads delay neither each other nor [Tenant.Write].
func (t *Tenant) Read(ctx context.Context, read func(*sql.Tx) error) error {
	return t.transact(ctx, func() error { return t.db.view(t.supervised(read)) })
}

// Write calls change in a transaction, and returns once that is durable. An error or a
// panic of change rolls the transaction back. A tenant's writes run one at a time, and a
// Write that has waited 10 s for its turn fails.
//
// If the store fails or the lease is lost, the error matches tenure.ErrUnavailable or
// tenure.ErrFenced. The transaction then may or may not survive, and the request fails.
//
// Inside a transaction, Read, Write and calls to tenants are refused. A call that another
// goroutine makes with the request's context waits for up to 10 s until Write has ended.
//
// The function of a Read or Write runs on its own goroutine. If it is still running 30 s after
// the request has ended or the job has timed out, whatever ctx is, the transaction is rolled
// back and the call returns without it. A tenant that has to close waits only 3 s after it has
// cancelled its requests.
func (t *Tenant) Write(ctx context.Context, change func(*sql.Tx) error) error {
	committed := false
	defer func() {
		if committed {
			next := make(chan struct{})
			close(*t.db.changed.Swap(&next))
		}
	}()
	return t.transact(ctx, func() error {
		ended := make(chan struct{})
		defer close(ended)
		err := t.db.commit(ctx, t.request, func(tx *sql.Tx) error {
			local.HoldCalls(t.request, ended)
			return t.supervised(change)(tx)
		})
		committed = err == nil
		return err
	})
}

// transact runs a transaction, and then makes what it has seen durable. Even the error of
// a transaction can reveal the commit of another request.
func (t *Tenant) transact(ctx context.Context, run func() error) error {
	switch {
	case t.ended.Load():
		return errEnded
	case ctx.Err() != nil:
		return ctx.Err()
	case t.pending.Load() > 0 && inTransaction():
		return errNested
	}
	t.pending.Add(1)
	t.running.Add(1)
	defer t.running.Add(-1)
	if t.ended.Load() { // callJob has not seen this transaction
		return errEnded
	}
	result := run()
	if err := t.confirm(); err != nil {
		return err
	}
	t.pending.Add(-1)
	return result
}

func (t *Tenant) confirm() error {
	if t.db.isDurable() {
		return t.db.lease.AssertHeld()
	}
	if err := local.SettleCaller(t.request); err != nil {
		return err
	}
	if t.ended.Load() { // SettleCaller does nothing after the request
		return errEnded
	}
	t.synced.Store(true)
	return nil
}

// Changed returns a channel that the tenant's next successful Write closes. To miss no
// change, call it before Read.
func (t *Tenant) Changed() <-chan struct{} { return *t.db.changed.Load() }

// State returns the tenant's value of type S, which all its requests share. The value is
// only in memory, starts as zero whenever the tenant opens, and needs its own lock.
func State[S any](t *Tenant) *S {
	s, ok := t.db.state.Load(reflect.TypeFor[S]())
	if !ok {
		s, _ = t.db.state.LoadOrStore(reflect.TypeFor[S](), new(S))
	}
	return s.(*S)
}
