package app

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"runtime"
	"runtime/debug"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/fleet/local"
	"example.com/tenure/internal/stack"
)

const (
	// hungAfter is how long a transaction may outlast its request, or its job's timeout.
	hungAfter = 30 * time.Second
	// closeGrace replaces it once a closing tenant has cancelled its requests. Together with
	// rollbackWait, it is shorter than the fleet's Patience, after which the replica is barred.
	closeGrace = 3 * time.Second
	// rollbackWait is how long a rollback waits for a running statement.
	rollbackWait = time.Second
	// maxCallWait limits how long a call waits for the open Write of its request.
	maxCallWait = 10 * time.Second
)

// supervised returns a function that calls work on another goroutine, so that the request can
// end even if work never returns. A panic or a Goexit of work continues in the caller.
func (t *Tenant) supervised(work func(*sql.Tx) error) func(*sql.Tx) error {
	return func(tx *sql.Tx) error {
		c := &run{tenant: t.Name, job: t.job, returned: make(chan struct{})}
		exited := true
		var panicked any
		go func() {
			stack.Grow()
			defer close(c.returned)
			defer func() {
				panicked = recover()
				if panicked != nil && panicked != http.ErrAbortHandler {
					t.db.replica.log.Error("a transaction panicked", "tenant", t.Name, "stack", string(debug.Stack()))
				}
			}()
			c.err = markTransaction(work, tx)
			exited = false
		}()
		if !t.await(c.returned) {
			return t.abandon(c, tx)
		}
		if panicked != nil {
			panic(panicked)
		}
		if exited {
			runtime.Goexit()
		}
		return c.err
	}
}

// await reports whether a transaction's function has returned before it counts as hung.
func (t *Tenant) await(returned <-chan struct{}) bool {
	over, closing := t.over.Done(), local.Closing(t.request)
	var hung, closed <-chan time.Time
	for {
		select {
		case <-returned:
			return true
		case <-over:
			over = nil
			hung = time.After(hungAfter)
		case <-closing:
			closing = nil
			closed = time.After(closeGrace)
		case <-hung:
			return false
		case <-closed:
			return false
		}
	}
}

// abandon rolls a hung transaction back, after which all methods of tx fail. Package sql
// cannot interrupt a statement that has no context. The file is then closed, so that the
// statement can store nothing, and the tenant's next Sync reopens it.
func (t *Tenant) abandon(c *run, tx *sql.Tx) error {
	t.pending.Add(1) // the function still runs, so its further transactions must count as nested
	r := t.db.replica
	if c.job != "" {
		c.rolledBack = time.Now()
		r.abandoned.Store(c, nil)
	}
	rolledBack := make(chan struct{})
	go func() {
		defer close(rolledBack)
		_ = tx.Rollback() // it fails only if the transaction has ended
	}()
	err := &tenure.UnavailableError{Key: t.db.lease.Key(), Reason: "the transaction was rolled back, because its function does not return"}
	select {
	case <-rolledBack:
	case <-time.After(rollbackWait):
		_ = t.db.close() // the fleet's Close reports the error
		err.Reason = "the transaction was abandoned, because a statement does not return; give the statement a context"
		err.Err = fleet.ErrBroken
	}
	r.log.Error("a transaction hangs", "tenant", t.Name, "job", t.job, "error", err)
	return err
}

// markTransaction puts a frame on the stack for inTransaction. A mark in a context would
// not do, because the caller chooses the context.
//
//go:noinline
func markTransaction(work func(*sql.Tx) error, tx *sql.Tx) error { return work(tx) }

// inTransaction reports whether this goroutine is inside Read or Write.
func inTransaction() bool {
	mark := reflect.ValueOf(markTransaction).Pointer()
	isMark := func(pc uintptr) bool {
		f := runtime.FuncForPC(pc - 1)
		return f != nil && f.Entry() == mark
	}
	var frames [128]uintptr
	for skip := 2; ; skip += len(frames) {
		n := runtime.Callers(skip, frames[:])
		if slices.ContainsFunc(frames[:n], isMark) {
			return true
		}
		if n < len(frames) {
			return false
		}
	}
}

var errCallInTransaction = errors.New("app: a call inside Read or Write is refused; make it afterwards, or schedule a job that makes it")

// awaitCallerWrite keeps a call from escaping a transaction, which a rollback could not undo.
// A call from another goroutine may be part of its request's open Write or independent of it.
// It therefore waits for the Write, and is refused if the Write seems to wait for the call.
func awaitCallerWrite(ctx context.Context) error {
	if inTransaction() {
		return errCallInTransaction
	}
	ended := local.CallsHeld(ctx)
	if ended == nil {
		return nil
	}
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("app: wait for the request's Write before a call: %w", ctx.Err())
	case <-time.After(maxCallWait):
		return fmt.Errorf("%w (the request's Write has been open for %v)", errCallInTransaction, maxCallWait)
	}
}
