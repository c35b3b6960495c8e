package sqlfence_test

import (
	"cmp"
	"context"
	"database/sql"
	"os/exec"
	"strings"
	"testing"

	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"example.com/tenure"
	"example.com/tenure/sqlfence"
)

func TestGORM(t *testing.T) {
	type item struct{ N int }
	each(t, perServer, func(s *site) {
		s.connections = 1 // A statement outside the transaction would wait forever.
		db := s.db()
		dialector := postgres.New(postgres.Config{Conn: db})
		if s.library == "mysql" {
			dialector = mysql.New(mysql.Config{Conn: db})
		}
		seals, err := sqlfence.Open(s.Context(), db)
		must(s, err)
		create := func(tx *gorm.DB) error { return tx.Table("item").Create(&item{1}).Error }
		for _, prepare := range []bool{false, true} {
			orm, err := gorm.Open(dialector, &gorm.Config{PrepareStmt: prepare})
			must(s, err)
			fence, err := seals.Seal(s.Context(), s.acquire("k"))
			must(s, err)
			work := func(tx *sql.Tx) error {
				session := orm.WithContext(s.Context())
				session.Statement.ConnPool = tx
				undone := session.Transaction(func(nested *gorm.DB) error { return cmp.Or(create(nested), context.Canceled) })
				s.wantError(undone, context.Canceled, "")
				return cmp.Or(create(session), session.Transaction(create))
			}
			must(s, fence.Tx(s.Context(), nil, work))
			must(s, errorOf(seals.Seal(s.Context(), s.acquire("k"))))
			s.wantError(fence.Tx(s.Context(), nil, work), tenure.ErrFenced, "a later owner")
			s.wantItems(2)
			must(s, orm.Exec("DELETE FROM item").Error)
		}
	})
}

func TestDriverSettings(t *testing.T) {
	t.Parallel()
	for params, pattern := range map[string]string{
		"default_query_exec_mode=cache_describe":      "postgres-pgx",
		"default_query_exec_mode=describe_exec":       "postgres-pgx",
		"default_query_exec_mode=exec":                "postgres-pgx",
		"default_query_exec_mode=simple_protocol":     "pgx",
		"default_transaction_isolation=serializable":  "postgres-pq",
		"binary_parameters=yes":                       "postgres-pq",
		"interpolateParams=true&clientFoundRows=true": onMySQL,
		"charset=latin1&sql_mode=ANSI":                onMySQL,
	} {
		t.Run(params, func(t *testing.T) {
			each(t, pattern, func(s *site) {
				s.params = "&" + params
				s.sealSimilarKeys()
			})
		})
	}
}

func TestPoolIsNoTransaction(t *testing.T) {
	t.Parallel()
	output, _ := exec.Command("go", "build", "./testdata/pool").CombinedOutput()
	for _, want := range []string{"cannot use useDB", "cannot use usePool", "*pgx.Conn"} {
		if !strings.Contains(string(output), want) {
			t.Errorf("the compiler does not report %q:\n%s", want, output)
		}
	}
}
