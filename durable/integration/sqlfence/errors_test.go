package sqlfence_test

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/sqlfence"
)

// wantOrdinary requires an error that leaves the fence usable.
func (s *site) wantOrdinary(o *owner, err error, text string) {
	s.Helper()
	if err == nil || errors.Is(err, tenure.ErrUnavailable) || errors.Is(err, tenure.ErrFenced) || !strings.Contains(strings.ToLower(err.Error()), text) {
		s.Errorf("got %v, want an ordinary error with %q", err, text)
	}
	must(s, o.do(run("SELECT 1")))
}

// wantUnknown requires an unknown outcome that has ended the lease.
func (s *site) wantUnknown(o *owner, err error) {
	s.Helper()
	s.wantError(err, tenure.ErrUnavailable, "may have been applied")
	if errors.Is(err, tenure.ErrFenced) || errors.Is(err, context.Canceled) {
		s.Errorf("an unknown outcome looks like a refusal: %v", err)
	}
	s.wantError(o.do(insert(0)), tenure.ErrFenced, "released")
}

func TestFailedWorkIsRolledBack(t *testing.T) {
	each(t, all, func(s *site) {
		s.exec("CREATE UNIQUE INDEX once ON item (n)")
		s.connections = 1
		o := s.own(s.open())
		s.wantOrdinary(o, o.do(func(tx session) error { return errors.Join(insert(1)(tx), insert(1)(tx)) }), "duplicate")
		own := errors.New("own")
		if err := o.do(func(tx session) error { return cmp.Or(insert(1)(tx), own) }); err != own {
			s.Errorf("got %v, want the function's own error", err)
		}
		defer func() {
			s.wantOrdinary(o, fmt.Errorf("panic: %v", recover()), "panic: own")
			s.wantItems(0)
		}()
		must(s, o.do(func(tx session) error { panic(cmp.Or(insert(1)(tx), own)) }))
	})
}

func TestRefusedCommitIsOrdinary(t *testing.T) {
	each(t, onPostgres, func(s *site) {
		s.exec("ALTER TABLE item ADD UNIQUE (n) INITIALLY DEFERRED")
		o := s.own(s.open())
		s.wantOrdinary(o, o.do(run("INSERT INTO item VALUES (1), (1)")), "duplicate")
		s.wantOrdinary(o, o.do(func(tx session) error {
			_ = tx.exec("SELECT 1/0")
			return nil
		}), "")
		serializable := sql.TxOptions{Isolation: sql.LevelSerializable}
		err := o.tx(s.Context(), serializable, func(tx session) error {
			must(s, tx.exec("INSERT INTO item SELECT count(*) FROM item"))
			must(s, o.tx(s.Context(), serializable, run("INSERT INTO item SELECT count(*) + 1 FROM item")))
			return nil
		})
		s.wantOrdinary(o, err, "serialize")
		s.wantItems(1)
	})
}

// deadlock runs two transactions that deadlock, and returns the result of the victim, which calls onError.
func (s *site) deadlock(o *owner, onError func(session, error) error) error {
	s.exec("CREATE TABLE pair (id int PRIMARY KEY, n int)")
	s.exec("INSERT INTO pair VALUES (0, 0), (1, 0)")
	var locked, done sync.WaitGroup
	locked.Add(2)
	var victim error
	for i := range 2 {
		done.Go(func() {
			var refusal error
			err := o.do(func(tx session) error {
				first := tx.exec(fmt.Sprint("UPDATE pair SET n = 1 WHERE id = ", i))
				locked.Done()
				locked.Wait()
				refusal = tx.exec(fmt.Sprint("UPDATE pair SET n = 1 WHERE id = ", 1-i))
				if refusal != nil {
					return onError(tx, refusal)
				}
				return first
			})
			if refusal != nil {
				victim = err
			}
		})
	}
	done.Wait()
	return victim
}

func TestDeadlockIsOrdinary(t *testing.T) {
	each(t, all, func(s *site) {
		o := s.own(s.open())
		err := s.deadlock(o, func(tx session, err error) error { return errors.Join(err, insert(1)(tx)) })
		s.wantOrdinary(o, err, "deadlock")
		s.wantItems(0)
	})
}

func TestWriteAfterASwallowedDeadlock(t *testing.T) {
	each(t, onMySQL, func(s *site) {
		o := s.own(s.open())
		s.wantUnknown(o, s.deadlock(o, func(tx session, _ error) error { return insert(1)(tx) }))
		s.wantItems(0)
	})
}

func TestWriteAfterAnImplicitCommit(t *testing.T) {
	each(t, onMySQL, func(s *site) {
		seals := s.open()
		o := s.own(seals)
		s.wantUnknown(o, o.do(func(tx session) error {
			must(s, insert(1)(tx))
			must(s, tx.exec("CREATE TABLE other (n int)"))
			s.own(seals)
			return insert(2)(tx)
		}))
		s.wantItems(1)
	})
}

func TestWorkThatCommits(t *testing.T) {
	each(t, all, func(s *site) {
		o := s.own(s.open())
		s.wantUnknown(o, o.do(func(tx session) error { return tx.commit() }))
		o = s.own(s.open())
		s.wantUnknown(o, o.do(func(tx session) error { return cmp.Or(tx.commit(), errors.New("own")) }))
	})
}

func TestOpenRowsAreOrdinary(t *testing.T) {
	each(t, "pgxpool|mysql", func(s *site) {
		o := s.own(s.open())
		s.wantOrdinary(o, o.do(func(tx session) error { return tx.unread("SELECT 1") }), s.either("busy", "open rows"))
	})
}

func TestUnknownCommitEndsTheLease(t *testing.T) {
	each(t, all, func(s *site) {
		onCommit := s.interceptCommits()
		o := s.own(s.open())
		resume := s.pauseInside(o, insert(1))
		onCommit(loseResponse)
		s.wantUnknown(o, o.do(insert(2)))
		s.wantError(resume(), tenure.ErrFenced, "released")
		s.wantItems(1)
	})
}

func TestClientLeaves(t *testing.T) {
	each(t, all, func(s *site) {
		onCommit := s.interceptCommits()
		o := s.own(s.open())
		ctx, leave := context.WithCancel(s.Context())
		err := o.tx(ctx, sql.TxOptions{}, func(tx session) error {
			defer leave()
			return insert(1)(tx)
		})
		s.wantOrdinary(o, err, "canceled")
		s.wantItems(0)

		ctx, leaveDuringCommit := context.WithCancel(s.Context())
		defer leaveDuringCommit()
		onCommit(func() bool {
			leaveDuringCommit()
			time.Sleep(100 * time.Millisecond)
			return true
		})
		must(s, o.tx(ctx, sql.TxOptions{}, insert(1)))
		s.wantError(ctx.Err(), context.Canceled, "")
		s.wantItems(1)
	})
}

func TestDeadlineAtAnyMoment(t *testing.T) {
	each(t, direct, func(s *site) {
		s.connections = 1
		seals := s.open()
		before := s.settings(seals.pool)
		o := s.own(seals)
		committed := 0
		typical := time.Millisecond // It follows the duration of a transaction.
		for range 100 {
			ctx, cancel := context.WithTimeout(s.Context(), rand.N(2*typical))
			err := o.tx(ctx, sql.TxOptions{}, insert(1))
			cancel()
			if err == nil {
				committed++
				typical -= typical / 8
			} else {
				s.wantError(err, context.DeadlineExceeded, "")
				typical += typical / 8
			}
			if after := s.settings(seals.pool); after != before {
				s.Fatalf("the settings have changed from %s to %s", before, after)
			}
		}
		must(s, o.lease.AssertHeld())
		s.wantItems(committed)
	})
}

func TestCommitWithoutAResponse(t *testing.T) {
	each(t, all, func(s *site) {
		onCommit := s.interceptCommits()
		o := s.own(s.open(sqlfence.IdleTimeout(shortIdle)))
		ctx, leave := context.WithCancel(s.Context())
		defer leave()
		onCommit(func() bool {
			leave()
			<-o.lease.Done()
			return false
		})
		s.wantUnknown(o, o.tx(ctx, sql.TxOptions{}, insert(1)))
	})
}
