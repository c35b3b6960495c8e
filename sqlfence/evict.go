package sqlfence

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
)

const (
	// maxEvictions limits the evictions of one Seal. One is enough unless it fails, or the former
	// owner starts another transaction before the seal is waiting again.
	maxEvictions = 4

	evictionTimeout = 10 * time.Second
)

// errBlocked marks the failure of a seal that may have waited for a former owner.
var errBlocked = errors.New("wait for the key's former owner")

// interrupted matches the codes with which a wait for a lock ends: a timeout of the server or of
// PgBouncer, or a deadlock. The error of a context or of a driver's timeout has no code.
var interrupted = regexp.MustCompile(`^(55P03|57014|25P04|40P01|08...|)$`)

// takeOver raises the seal, and evicts a former owner that blocks it. No timeout of PostgreSQL
// covers a client that stops in the middle of a request, such as a batch or a COPY.
func (t *TableOf[T, O]) takeOver(ctx context.Context, lease *holder.Lease, idle time.Duration) (stored seal, err error) {
	idle = min(idle, lease.TTL()) // Nothing evicts an owner that is paused inside its own Seal.
	var evictErr error
	for round := 0; ; round++ {
		if t.dialect != postgres || round == maxEvictions {
			stored, err = t.raise(ctx, lease, limits{idle: idle, lockWait: tenure.MaxTTL})
			break
		}
		wait := evictionDelay(ctx, idle, round)
		due := time.Now().Add(wait)
		stored, err = t.raise(ctx, lease, limits{idle: idle, lockWait: wait})
		if !errors.Is(err, errBlocked) {
			break
		}
		result := t.evict(ctx, lease, due)
		if ctx.Err() != nil {
			err = withCause(err, ctx.Err())
			break
		}
		evictErr = result // Without the right to evict, waiting can still succeed.
	}
	if err != nil && evictErr != nil {
		err = fmt.Errorf("%w; evict the former owner, which needs the same login or the role pg_signal_backend: %w", err, evictErr)
	}
	return stored, err
}

// evictionDelay returns how long a seal waits before an eviction. All rounds together take less
// than idle, and each leaves a fifth of the caller's remaining time for the eviction.
func evictionDelay(ctx context.Context, idle time.Duration, round int) time.Duration {
	wait := idle / 2
	if round > 0 {
		wait = idle / 10
	}
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/5*4)
	}
	return max(wait, time.Millisecond) // A lock_timeout of 0 means no limit.
}

// evict terminates the transactions of the key's former owners. If ctx is cancelled, evict returns,
// and the eviction still takes place when it is due. Short calls of Seal would otherwise never evict.
func (t *TableOf[T, O]) evict(ctx context.Context, lease *holder.Lease, due time.Time) error {
	var delay time.Duration
	if ctx.Err() != nil {
		delay = time.Until(due)
	}
	result := make(chan error, 1)
	time.AfterFunc(delay, func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), evictionTimeout)
		defer cancel()
		// The right can belong to the role that the connection has set, or only to its login.
		err := t.terminate(ctx, lease, `current_setting('role')`)
		if err != nil {
			err = t.terminate(ctx, lease, `'none'`)
		}
		result <- err
	})
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

const (
	keyHolders = `FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ShareLock' AND granted
		AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
		AND objsubid = 1 AND ((classid::bigint << 32) | objid::bigint) = ` + advisoryID

	listHolders = `SELECT coalesce(string_agg(virtualtransaction, ' '), '') ` + keyHolders

	// terminateHolders changes its role only after the server has checked its right to read the table.
	terminateHolders = `SELECT CASE WHEN set_config('role', %s, true) IS NOT NULL THEN pg_terminate_backend(pid) END ` + keyHolders +
		` AND virtualtransaction = ANY (string_to_array($3, ' ')) AND NOT ` + postgresSealed
)

// terminate lists the key's transactions before it reads the seal. If the seal is then still below
// the lease's epoch, none of them belongs to this lease or to a later one. role is an SQL expression.
func (t *TableOf[T, O]) terminate(ctx context.Context, lease *holder.Lease, role string) error {
	var defaults O
	_, tx, err := t.pool.begin(ctx, defaults, limits{})
	if err != nil {
		return err
	}
	defer tx.end(ctx)
	if err := tx.exec(ctx, readCommitted); err != nil {
		return err
	}
	if err := tx.exec(ctx, `SET LOCAL statement_timeout = 0`); err != nil {
		return err
	}
	q, key := t.location.on(tx), []byte(lease.Key())
	var holders string
	if err := q.queryRow(ctx, listHolders, key).Scan(&holders); err != nil || holders == "" {
		return err
	}
	return q.exec(ctx, fmt.Sprintf(terminateHolders, role), key, lease.Epoch(), holders)
}
