package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// A FenceOf runs the transactions of one lease, with the types of its [TableOf]. It is safe for
// concurrent use, and its transactions do not wait for each other. It does not need to be closed.
type FenceOf[T, O any] struct {
	table  *TableOf[T, O]
	lease  *holder.Lease
	limits limits
}

// Tx calls work at most once, in a transaction with the given options. It commits if work returns
// nil, and rolls back if work fails or panics. A nil error means that every later owner will see
// the transaction's writes.
//
// work may use savepoints, but must not call Tx or end the transaction, which statements such as
// CREATE TABLE and TRUNCATE also do on MySQL and MariaDB. Tx cannot always detect that, and its
// promises then do not hold.
//
// If the outcome of the commit is unknown, Tx releases the lease and returns a
// [*tenure.UnavailableError] with MaybeApplied. The fence then refuses all transactions, a lock is
// lost, and a fleet opens the tenant again, even if the caller drops the error. After any other
// error, nothing was committed. The error matches [tenure.ErrFenced] if the lease is not held, or
// if the database no longer has its seal. In the second case, Tx also releases the lease.
// While ctx and the lease are valid, Tx returns the error of work unchanged. If that error comes
// from the limits of [IdleTimeout], Tx also writes a warning to the logger of hclog.FromContext.
//
// If ctx is cancelled or the lease ends, the transaction is rolled back, with pgx's own pool only
// once work has returned. If the commit has begun, Tx instead waits for its outcome for up to the
// [IdleTimeout], so that a client that leaves does not end the lease.
func (f *FenceOf[T, O]) Tx(ctx context.Context, options O, work func(tx T) error) error {
	held, cancel := f.lease.WithContext(ctx)
	defer cancel(nil)
	result, err := f.attempt(held, options, work)
	for result == overtaken { // A new transaction sees the new seal.
		result, err = f.attempt(held, options, work)
	}
	switch result {
	case committed:
		return nil
	case refused, inDoubt:
		f.release()
		return err
	}
	// A library reports a cancellation in several ways, such as sql.ErrTxDone. A former owner may
	// also see only that the server has closed its connection.
	err = withCause(err, ctx.Err())
	err = withCause(err, context.Cause(held))
	if errors.Is(err, tenure.ErrFenced) {
		return err
	}
	return withCause(err, f.lease.AssertHeld())
}

// An outcome says how far a transaction got.
type outcome int

const (
	failed    outcome = iota // Nothing was committed.
	overtaken                // The seal has changed during its check, so work has not run.
	refused                  // The seal is not that of the lease.
	inDoubt                  // Writes may have been committed.
	committed
)

// attempt runs one transaction. ctx is a context of the lease, so its Err method checks the gate.
func (f *FenceOf[T, O]) attempt(ctx context.Context, options O, work func(T) error) (outcome, error) {
	if ctx.Err() != nil {
		return failed, context.Cause(ctx)
	}
	// A driver may commit with the context that began the transaction, so that context follows
	// ctx only until the commit.
	txCtx, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	detach := context.AfterFunc(ctx, abort)
	defer detach()

	native, tx, err := f.table.pool.begin(txCtx, options, f.limits)
	if err != nil {
		return failed, f.opError("begin a transaction", err)
	}
	defer tx.end(txCtx)
	readOnly := f.table.pool.readOnly(options)
	applied, began := f.limits, time.Now()
	if readOnly && f.table.dialect == postgres {
		applied = limits{}
	}
	epoch, schema, err := f.table.dialect.lock(txCtx, f.table.location.on(tx), []byte(f.lease.Key()), applied, readOnly)
	if errorCode(err) == f.table.dialect.conflict {
		return overtaken, err
	}
	if err := f.table.location.check(schema, err); err != nil {
		return failed, f.opError("check the seal", withRemedy(err, applied.remedy(err, time.Since(began), false)))
	}
	if epoch != f.lease.Epoch() {
		return refused, f.wrongSeal(epoch)
	}
	if err := work(native); err != nil {
		rollbackErr := tx.rollback(txCtx)
		if errors.Is(rollbackErr, sql.ErrTxDone) && txCtx.Err() == nil && !readOnly {
			return inDoubt, f.unknownOutcome(fmt.Errorf("the function must leave Commit and Rollback to Tx: %w", err))
		}
		logRemedy(ctx, f.lease.Key(), err, applied.remedy(err, time.Since(began), rollbackErr != nil))
		return failed, err
	}

	detach()
	if ctx.Err() != nil {
		abort()
		return failed, context.Cause(ctx)
	}
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-txCtx.Done():
		case <-time.After(f.limits.idle):
			abort()
			f.release() // Some drivers cannot cancel a commit, so the tenant must not wait for it.
		}
	})
	defer stop()
	unknown, err := f.table.dialect.commit(txCtx, tx)
	remedy := applied.remedy(err, time.Since(began), true)
	switch {
	case err == nil:
		return committed, nil
	case unknown && !readOnly:
		return inDoubt, f.unknownOutcome(withRemedy(err, remedy))
	}
	logRemedy(ctx, f.lease.Key(), err, remedy)
	return failed, err
}

// unknownOutcome does not wrap the cause, because a caller takes context.Canceled for a rollback.
func (f *FenceOf[T, O]) unknownOutcome(cause error) error {
	reason := fmt.Sprintf("the outcome of a SQL transaction is unknown, so its lease was released: %v", cause)
	return &tenure.UnavailableError{Key: f.lease.Key(), MaybeApplied: true, Reason: reason}
}

// release closes the gate permanently. If the cluster does not respond, the lease expires instead.
func (f *FenceOf[T, O]) release() {
	_ = f.lease.Release(context.Background())
}

func (f *FenceOf[T, O]) wrongSeal(epoch uint64) error {
	if epoch > f.lease.Epoch() {
		return refusal(f.lease, fmt.Errorf("a later owner has sealed the key with epoch %d", epoch))
	}
	return refusal(f.lease, errors.New("the table tenure_fence has lost this seal, because its row was deleted or the database was rolled back"))
}

func (f *FenceOf[T, O]) opError(operation string, err error) error {
	return fmt.Errorf("sqlfence: %s of %s: %w", operation, tenure.Quote(f.lease.Key()), err)
}

// withCause returns an error that matches err, and also cause unless that is nil.
func withCause(err, cause error) error {
	if cause == nil || errors.Is(err, cause) {
		return err
	}
	return fmt.Errorf("%w: %w", cause, err)
}
