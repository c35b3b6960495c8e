package sqlfence_test

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/lock"
)

// overlap hands a key over 100 times while its former owner keeps writing. Each owner numbers its
// items from its cache, so a duplicate is a write that a successor has missed.
func (s *site) overlap(level sql.IsolationLevel) (duplicates int) {
	seals := s.open()
	var owners sync.WaitGroup
	for range 100 {
		o := s.own(seals)
		n := s.number("SELECT coalesce(max(n), 0) FROM item")
		writing := make(chan struct{})
		started := sync.OnceFunc(func() { close(writing) })
		owners.Go(func() {
			defer started()
			var err error
			for err == nil {
				n++
				err = o.tx(s.Context(), sql.TxOptions{Isolation: level}, func(tx session) error {
					started()
					time.Sleep(time.Duration(n%8) * time.Millisecond)
					return insert(n)(tx)
				})
			}
			s.wantError(err, tenure.ErrFenced, "a later owner")
		})
		<-writing
	}
	s.own(seals)
	owners.Wait()
	items := s.number("SELECT count(*) FROM item")
	duplicates = items - s.number("SELECT count(DISTINCT n) FROM item")
	s.Logf("%d duplicates in %d items", duplicates, items)
	if items < 100 {
		s.Errorf("100 owners have stored only %d items", items)
	}
	return duplicates
}

func TestOverlappingOwners(t *testing.T) {
	t.Parallel()
	for _, level := range []sql.IsolationLevel{sql.LevelReadUncommitted, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable} {
		t.Run(level.String(), func(t *testing.T) {
			each(t, all, func(s *site) {
				if s.overlap(level) > 0 {
					s.Error("a successor has missed a write")
				}
			})
		})
	}
}

func TestOverlappingOwnersNeedTheRowLock(t *testing.T) {
	each(t, perServer, func(s *site) {
		s.removeRowLock()
		for range 10 {
			if s.overlap(sql.LevelReadCommitted) > 0 {
				return
			}
		}
		s.Error("the test of overlapping owners passes without the row lock")
	})
}

func TestSealWaitsForARunningTransaction(t *testing.T) {
	each(t, all, func(s *site) {
		seals := s.open()
		former := s.own(seals)
		resume := s.pauseInside(former, func(tx session) error {
			return errors.Join(tx.exec("SAVEPOINT a"), insert(1)(tx), tx.exec("ROLLBACK TO SAVEPOINT a"), insert(2)(tx))
		})
		must(s, former.do(run("SELECT 1"))) // One owner's transactions run concurrently.
		next := s.acquire("k")
		sealed := start(func() error { return errorOf(seals.seal(s.Context(), next)) })
		s.awaitLockWait()
		must(s, resume())
		must(s, <-sealed)
		s.wantError(former.do(insert(3)), tenure.ErrFenced, "a later owner")
		s.wantError(former.lease.AssertHeld(), tenure.ErrFenced, "released")
		s.wantItems(1)
	})
}

func TestSealDuringTheCheckIsNoSerializationFailure(t *testing.T) {
	each(t, all, func(s *site) {
		former := s.own(s.open())
		successor, err := s.admin.BeginTx(s.Context(), nil)
		must(s, err)
		must(s, errorOf(successor.Exec("UPDATE tenure_fence SET epoch = epoch + 1")))
		result := start(func() error {
			return former.tx(s.Context(), sql.TxOptions{Isolation: sql.LevelSerializable}, insert(1))
		})
		s.awaitLockWait()
		must(s, successor.Commit())
		s.wantError(<-result, tenure.ErrFenced, "a later owner")
	})
}

func TestTransactionsDoNotOvertakeAWaitingSeal(t *testing.T) {
	each(t, interruptible, func(s *site) {
		seals := s.open()
		former := s.own(seals)
		resume := s.pauseInside(former, insert(1))
		next := s.acquire("k")
		sealed := start(func() error { return errorOf(seals.seal(s.Context(), next)) })
		s.awaitLockWait()
		ctx, cancel := context.WithTimeout(s.Context(), 300*time.Millisecond)
		defer cancel()
		s.wantError(former.tx(ctx, sql.TxOptions{}, insert(2)), context.DeadlineExceeded, "")
		must(s, resume())
		must(s, <-sealed)
	})
}

func TestTransactionAfterUnlock(t *testing.T) {
	each(t, perServer, func(s *site) {
		ctx, unlock, err := lock.New(s.holder()).Lock(s.Context(), "k")
		must(s, err)
		o, err := s.open().seal(ctx, lock.Lease(ctx))
		must(s, err)
		unlock()
		s.wantError(o.tx(ctx, sql.TxOptions{}, insert(1)), tenure.ErrFenced, "unlocked")
	})
}

func TestClosedGateStopsTransactions(t *testing.T) {
	each(t, all, func(s *site) {
		seals := s.open()
		former := s.own(seals)
		resume := s.pauseInside(former, insert(1))
		must(s, former.lease.Release(s.Context()))
		s.wantError(former.do(insert(2)), tenure.ErrFenced, "released")
		s.wantError(resume(), tenure.ErrFenced, "released")
		s.own(seals)
		s.wantItems(0)
	})
}

func TestLateSealLeavesTheOwnerAlone(t *testing.T) {
	each(t, all, func(s *site) {
		seals := s.open()
		late := s.acquire("k")
		current := s.own(seals)
		s.wantError(errorOf(seals.seal(s.Context(), late)), tenure.ErrFenced, current.lease.Owner())
		must(s, current.do(insert(1)))
	})
}

func TestSealCanBeRepeated(t *testing.T) {
	each(t, all, func(s *site) {
		onCommit := s.interceptCommits()
		seals := s.open()
		lease := s.acquire("k")
		onCommit(loseResponse)
		if _, err := seals.seal(s.Context(), lease); err == nil {
			s.Fatal("Seal succeeded without a response")
		}
		o, err := seals.seal(s.Context(), lease)
		must(s, err)
		must(s, o.do(insert(1)))
	})
}

func TestSealChecksTheGateAfterwards(t *testing.T) {
	each(t, perServer, func(s *site) {
		onCommit := s.interceptCommits()
		lease := s.acquire("k")
		onCommit(func() bool { return lease.Release(context.Background()) == nil })
		s.wantError(errorOf(s.open().seal(s.Context(), lease)), tenure.ErrFenced, "released")
	})
}

func TestSealOfAnotherCluster(t *testing.T) {
	each(t, perServer, func(s *site) {
		seals := s.open()
		s.own(seals)
		first := s.own(seals)
		s.cluster = holdertest.NewStore(nil)
		for range 2 { // The first epoch is lower, and the second is equal.
			s.wantError(errorOf(seals.seal(s.Context(), s.acquire("k"))), tenure.ErrFenced, "another cluster")
		}
		must(s, first.do(insert(1)))
	})
}

func TestLostSealEndsTheLease(t *testing.T) {
	each(t, all, func(s *site) {
		seals := s.open()
		for _, damage := range []string{"DELETE FROM tenure_fence", "UPDATE tenure_fence SET epoch = epoch - 1"} {
			o := s.own(seals)
			s.exec(damage)
			s.wantError(o.do(insert(1)), tenure.ErrFenced, "has lost this seal")
			s.wantError(o.lease.AssertHeld(), tenure.ErrFenced, "released")
		}
		must(s, s.own(seals).do(insert(1)))
		s.wantItems(1)
	})
}

func (s *site) sealSimilarKeys() {
	seals := s.open()
	long := strings.Repeat("x", tenure.MaxKeyBytes-1)
	keys := []string{"a", "A", "a ", "\u00e4", "a\u0308", `\x61`, `\141`, "o'a", `"%d?$1\`, "😀", "😁", long + "1", long + "2"}
	for _, key := range keys {
		o, err := seals.seal(s.Context(), s.acquire(key))
		must(s, err)
		must(s, o.do(insert(1)))
	}
	if rows := s.number("SELECT count(*) FROM tenure_fence"); rows != len(keys) {
		s.Errorf("%d keys have %d rows", len(keys), rows)
	}
}

func TestKeysAreComparedAsBytes(t *testing.T) {
	each(t, all, (*site).sealSimilarKeys)
}

func TestReadOnlyTransaction(t *testing.T) {
	each(t, all, func(s *site) {
		onCommit := s.interceptCommits()
		seals := s.open()
		o := s.own(seals)
		readOnly := func(work func(session) error) error { return o.tx(s.Context(), sql.TxOptions{ReadOnly: true}, work) }
		must(s, readOnly(run("SELECT 1")))
		s.wantOrdinary(o, readOnly(insert(1)), "only transaction")
		onCommit(loseResponse)
		s.wantOrdinary(o, readOnly(run("SELECT 1")), "")
		s.own(seals)
		s.wantError(readOnly(run("SELECT 1")), tenure.ErrFenced, "a later owner")
	})
}
