package sqlfence_test

// .ci/checks/sqlfence adds this file to the tests, and package sqlfence of 0.11.0 as package released.

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"example.com/tenure"
	released "example.com/tenure/durable/integration/sqlfence/released"
	"example.com/tenure/holder"
	"example.com/tenure/sqlfence"
)

func (s *site) openReleased(idle time.Duration) *table {
	db := s.db()
	if s.beforeOpen != "" {
		must(s, errorOf(db.Exec(s.beforeOpen)))
	}
	seals, err := released.Open(s.Context(), db, released.IdleTimeout(idle))
	must(s, err)
	return &table{seal: func(ctx context.Context, lease *holder.Lease) (*owner, error) {
		fence, err := seals.Seal(ctx, lease)
		return &owner{lease, func(ctx context.Context, o sql.TxOptions, work func(session) error) error {
			return fence.Tx(ctx, &o, func(tx *sql.Tx) error { return work(sqlSession(tx, tx.Commit)) })
		}}, err
	}}
}

func TestReleasesFenceEachOther(t *testing.T) {
	each(t, all, func(s *site) {
		s.openReleased(0) // creates the table
		s.user = s.database
		s.exec("CREATE USER " + s.user)
		s.exec("GRANT SELECT, INSERT, UPDATE ON tenure_fence TO " + s.user)
		s.exec("GRANT INSERT ON item TO " + s.user)
		old, named := s.openReleased(0), sqlfence.Schema(s.home())
		for _, pair := range [][2]*table{{old, s.open()}, {s.open(), old}, {old, s.open(named)}, {s.open(named), old}} {
			former := s.own(pair[0])
			resume := s.pauseInside(former, insert(1))
			lease := s.acquire("k")
			sealed := start(func() error { return errorOf(pair[1].seal(s.Context(), lease)) })
			s.awaitLockWait()
			must(s, resume())
			must(s, <-sealed)
			s.wantError(former.do(insert(2)), tenure.ErrFenced, "a later owner")
		}
		s.wantItems(4)
		if s.library == "mysql" || s.library == "bun" { // 0.11.0 does not evict with these drivers.
			return
		}
		for _, pair := range [][2]*table{{old, s.open(named, sqlfence.IdleTimeout(time.Second))}, {s.open(named), s.openReleased(time.Second)}} {
			resume := s.pauseInside(s.own(pair[0]), insert(3))
			must(s, errorOf(pair[1].seal(s.patience(), s.acquire("k"))))
			if resume() == nil {
				s.Error("the former owner has committed")
			}
		}
	})
}

// This is the guide's upgrade of a program that has one table per schema.
func TestUpgradeWithATablePerSchema(t *testing.T) {
	each(t, direct, func(s *site) {
		s.connections = 1
		for _, tenant := range []string{s.schema("a"), s.schema("b")} {
			upgraded := s.open(sqlfence.Schema(tenant))
			s.beforeOpen = s.use(tenant)
			old := s.openReleased(0)
			for _, pair := range [][2]*table{{old, upgraded}, {upgraded, old}} {
				former := s.own(pair[0])
				s.own(pair[1])
				s.wantError(former.do(run("SELECT 1")), tenure.ErrFenced, "a later owner")
			}
		}
	})
}
