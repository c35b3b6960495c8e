package sqlfence_test

import (
	"context"
	"database/sql"
	"sync"
	"testing"

	"example.com/tenure/lock"
	"example.com/tenure/sqlfence"
)

// This file has the code of docs/guides/first-rollout.md.

var redisMutex sync.Mutex

// redisLock is a substitute for the program's existing lock.
var redisLock = func(context.Context, string) (unlock func(), err error) {
	redisMutex.Lock()
	return redisMutex.Unlock, nil
}

func withBothLocks(ctx context.Context, locks *lock.Locks, seals *sqlfence.Table, key string, work func(*sql.Tx) error) error {
	ctx, unlock, err := locks.Lock(ctx, key)
	if err != nil {
		return err
	}
	defer unlock()
	fence, err := seals.Seal(ctx, lock.Lease(ctx))
	if err != nil {
		return err
	}
	unlockRedis, err := redisLock(ctx, key) // the final release omits this lock
	if err != nil {
		return err
	}
	defer unlockRedis()
	return fence.Tx(ctx, nil, work)
}

func TestBridgeReleaseExcludesBothOthers(t *testing.T) {
	const insertNext = "INSERT INTO invoice SELECT count(*) + 1 FROM invoice"
	each(t, perServer, func(s *site) {
		s.exec("CREATE TABLE invoice (n bigint PRIMARY KEY)")
		ctx, db, locks := s.Context(), s.db(), lock.New(s.holder())
		seals, err := sqlfence.Open(ctx, db)
		must(s, err)
		original := func() error {
			redisMutex.Lock()
			defer redisMutex.Unlock()
			return errorOf(db.ExecContext(ctx, insertNext))
		}
		bridge := func() error {
			return withBothLocks(ctx, locks, seals, "invoices", func(tx *sql.Tx) error {
				return errorOf(tx.ExecContext(ctx, insertNext))
			})
		}
		final := func() error { return addInvoice(ctx, locks, seals) }
		for _, other := range []func() error{original, final} {
			var results []<-chan error
			for range 16 {
				results = append(results, start(bridge), start(other))
			}
			for _, result := range results {
				must(s, <-result) // two holders would insert the same number
			}
		}
	})
}
