package sqlfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// Seal makes the database refuse the former owners of the lease's key. It waits for their running
// writes, so a transaction that starts afterwards sees all that they have committed. On PostgreSQL,
// it terminates their connections once it has waited for half of the [IdleTimeout]. Call Seal in a
// fleet's Open before you load the tenant. With a lock, pass [example.com/tenure/lock.Lease].
//
// The error matches [tenure.ErrFenced] if the lease is not held, or if the database knows a later
// owner. After any other error, you can call Seal again with the same lease, but not inside Tx.
func (t *TableOf[T, O]) Seal(ctx context.Context, lease *holder.Lease) (*FenceOf[T, O], error) {
	if lease == nil {
		return nil, &tenure.InvalidError{Field: "lease", Value: "nil", Bound: "a held lease, or the result of lock.Lease for a context from Lock, TryLock or Campaign"}
	}
	idle := cmp.Or(t.options.idle, lease.TTL())
	l := limits{idle: idle, lockWait: idle / 2}
	var stored seal
	// The second gate check stops a paused owner whose successor's row has since been deleted.
	err := lease.Do(ctx, func(ctx context.Context) (err error) {
		stored, err = t.takeOver(ctx, lease, l)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("sqlfence: seal %s in the table tenure_fence: %w", tenure.Quote(lease.Key()), err)
	}
	if stored.epoch != lease.Epoch() || stored.owner != lease.Owner() {
		return nil, refusal(lease, fmt.Errorf("the table tenure_fence has epoch %d of %s, although this lease is still valid: "+
			"if that persists, another cluster uses or has used this table; give each cluster its own schema, or recover this one with --epoch-above",
			stored.epoch, tenure.Quote(stored.owner)))
	}
	return &FenceOf[T, O]{table: t, lease: lease, limits: l}, nil
}

// A seal is a row of the table. Its owner tells a repeated Seal from another cluster's equal epoch.
type seal struct {
	epoch uint64
	owner string
}

// takeOver raises the seal, and evicts a former owner that blocks it. No timeout of PostgreSQL
// covers a client that stops in the middle of a request, such as a batch or a COPY.
func (t *TableOf[T, O]) takeOver(ctx context.Context, lease *holder.Lease, l limits) (seal, error) {
	patient := limits{idle: l.idle, lockWait: tenure.MaxTTL}
	if t.dialect.evict == "" {
		return t.raise(ctx, lease, patient)
	}
	stored, err := t.raise(ctx, lease, l)
	if sqlState(err) != lockTimeout {
		return stored, err
	}
	evictErr := t.evict(ctx, lease, l) // Without the right to do so, waiting can still succeed.
	stored, err = t.raise(ctx, lease, patient)
	if err != nil {
		return seal{}, errors.Join(err, evictErr)
	}
	return stored, nil
}

func (t *TableOf[T, O]) evict(ctx context.Context, lease *holder.Lease, l limits) error {
	var defaults O
	_, tx, err := t.pool.begin(ctx, defaults, l)
	if err != nil {
		return err
	}
	defer tx.end(ctx)
	return tx.exec(ctx, t.dialect.evict, []byte(lease.Key()), lease.Epoch())
}

// raise stores the lease's seal if its epoch is the highest, and returns the seal that is then stored.
func (t *TableOf[T, O]) raise(ctx context.Context, lease *holder.Lease, l limits) (seal, error) {
	var defaults O
	_, tx, err := t.pool.begin(ctx, defaults, l)
	if err != nil {
		return seal{}, err
	}
	defer tx.end(ctx)
	if err := t.dialect.prepareSeal(ctx, tx, l); err != nil {
		return seal{}, err
	}
	key := []byte(lease.Key())
	if err := tx.exec(ctx, t.dialect.raise, key, lease.Epoch(), []byte(lease.Owner())); err != nil {
		return seal{}, err
	}
	var epoch uint64
	var owner []byte
	if err := tx.queryRow(ctx, t.dialect.read, key).Scan(&epoch, &owner); err != nil {
		return seal{}, err
	}
	return seal{epoch, string(owner)}, tx.commit(ctx)
}

// refusal returns the error for a lease that the database does not accept.
func refusal(lease *holder.Lease, cause error) error {
	return &tenure.FencedError{Key: lease.Key(), Owner: lease.Owner(), Epoch: lease.Epoch(), Reason: tenure.LeaseLost, Err: cause}
}
