package sqlfence_test

// .ci/checks/sqlfence adds this file to the tests, package sqlfence of 0.11.0 as package first,
// and that of the latest release as package latest.

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"example.com/tenure"
	first "example.com/tenure/durable/integration/sqlfence/first"
	latest "example.com/tenure/durable/integration/sqlfence/latest"
	"example.com/tenure/holder"
	"example.com/tenure/sqlfence"
)

// A releasedFence is the fence of any release.
type releasedFence interface {
	Tx(context.Context, *sql.TxOptions, func(*sql.Tx) error) error
}

// releasedTable adapts the method Seal of a release.
func releasedTable[F releasedFence](seal func(context.Context, *holder.Lease) (F, error)) *table {
	return &table{seal: func(ctx context.Context, lease *holder.Lease) (*owner, error) {
		fence, err := seal(ctx, lease)
		return &owner{lease, func(ctx context.Context, o sql.TxOptions, work func(session) error) error {
			return fence.Tx(ctx, &o, func(tx *sql.Tx) error { return work(sqlSession(tx, tx.Commit)) })
		}}, err
	}}
}

func (s *site) openFirst(idle time.Duration) *table {
	db := s.db()
	if s.beforeOpen != "" {
		must(s, errorOf(db.Exec(s.beforeOpen)))
	}
	seals, err := first.Open(s.Context(), db, first.IdleTimeout(idle))
	must(s, err)
	return releasedTable(seals.Seal)
}

func (s *site) openLatest(options ...latest.Option) *table {
	seals, err := latest.Open(s.Context(), s.db(), options...)
	must(s, err)
	return releasedTable(seals.Seal)
}

// wantFencing checks that the successor's seal waits for a transaction of the former owner, and stops
// the next one. It adds one item.
func (s *site) wantFencing(formerTable, successorTable *table) {
	former := s.own(formerTable)
	resume := s.pauseInside(former, insert(1))
	lease := s.acquire("k")
	sealed := start(func() error { return errorOf(successorTable.seal(s.Context(), lease)) })
	s.awaitLockWait()
	must(s, resume())
	must(s, <-sealed)
	s.wantError(former.do(insert(2)), tenure.ErrFenced, "a later owner")
}

// wantEviction checks that the successor's seal ends a transaction that the former owner leaves open.
func (s *site) wantEviction(formerTable, successorTable *table) {
	resume := s.pauseInside(s.own(formerTable), insert(3))
	must(s, errorOf(successorTable.seal(s.patience(), s.acquire("k"))))
	if resume() == nil {
		s.Error("the former owner has committed")
	}
}

func TestReleasesFenceEachOther(t *testing.T) {
	each(t, all, func(s *site) {
		s.openFirst(0) // creates the table
		s.user = s.database
		s.exec("CREATE USER " + s.user)
		s.exec("GRANT SELECT, INSERT, UPDATE ON tenure_fence TO " + s.user)
		s.exec("GRANT INSERT ON item TO " + s.user)
		named := sqlfence.Schema(s.home())
		for _, old := range []*table{s.openFirst(0), s.openLatest()} {
			for _, current := range []*table{s.open(), s.open(named)} {
				s.wantFencing(old, current)
				s.wantFencing(current, old)
			}
		}
		s.wantItems(8)
		if s.library == "mysql" || s.library == "bun" { // 0.11.0 does not evict with these drivers.
			return
		}
		s.wantEviction(s.openFirst(0), s.open(named, sqlfence.IdleTimeout(time.Second)))
		s.wantEviction(s.open(named), s.openFirst(time.Second))
	})
}

// The option Schema must select the same table and the same locks in both releases.
func TestReleasesShareANamedSchema(t *testing.T) {
	each(t, all, func(s *site) {
		schema := s.schema(`_Ü.a "b" ` + "`c`")
		old := s.openLatest(latest.Schema(schema)) // creates the table
		current := s.open(sqlfence.Schema(schema))
		s.wantFencing(old, current)
		s.wantFencing(current, old)
		s.wantItems(2)
		if rows := s.number("SELECT count(*) FROM " + s.quote(schema) + ".tenure_fence"); rows != 1 {
			s.Errorf("the table of the named schema has %d rows, want 1", rows)
		}
		if s.library == "mysql" { // Only PostgreSQL evicts.
			return
		}
		s.wantEviction(old, s.open(sqlfence.Schema(schema), sqlfence.IdleTimeout(time.Second)))
		s.wantEviction(current, s.openLatest(latest.Schema(schema), latest.IdleTimeout(time.Second)))
	})
}

// This is the guide's upgrade of a program that has one table per schema.
func TestUpgradeWithATablePerSchema(t *testing.T) {
	each(t, direct, func(s *site) {
		s.connections = 1
		for _, tenant := range []string{s.schema("a"), s.schema("b")} {
			upgraded := s.open(sqlfence.Schema(tenant))
			s.beforeOpen = s.use(tenant)
			old := s.openFirst(0)
			for _, pair := range [][2]*table{{old, upgraded}, {upgraded, old}} {
				former := s.own(pair[0])
				s.own(pair[1])
				s.wantError(former.do(run("SELECT 1")), tenure.ErrFenced, "a later owner")
			}
		}
	})
}
