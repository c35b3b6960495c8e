package sqlfence_test

// .ci/checks/sqlfence adds this directory to a copy of the tests. Its libraries would otherwise
// raise the versions of dependencies that this module shares with the main module.

import (
	"cmp"
	"context"
	"database/sql"
	"testing"

	"entgo.io/ent/dialect"
	entsql "entgo.io/ent/dialect/sql"
	"github.com/jmoiron/sqlx"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	_ "github.com/uptrace/bun/driver/pgdriver"

	"example.com/tenure"
	"example.com/tenure/durable/integration/sqlfence/ent"
	"example.com/tenure/sqlfence"
)

// All tests also run with bun's driver.
func init() { targets = append(targets, target{"postgres", "bun", ""}) }

// A Thing is a row of the table things.
type Thing struct {
	ID int64 `bun:",pk,autoincrement"`
	N  int
}

func init() { sqlx.BindDriver("", sqlx.DOLLAR) } // only on PostgreSQL

func sqlxTx(db *sqlx.DB, tx *sql.Tx) *sqlx.Tx {
	return &sqlx.Tx{Tx: tx, Mapper: db.Mapper}
}

func addWithBun(ctx context.Context, db *bun.DB, tx *sql.Tx, thing *Thing) error {
	_, err := db.NewInsert().Conn(tx).Model(thing).Exec(ctx)
	return err
}

type entDriver struct{ *entsql.Driver }

func (d entDriver) Tx(context.Context) (dialect.Tx, error) { return dialect.NopTx(d), nil }

func entClient(tx *sql.Tx) *ent.Client {
	driver := entsql.NewDriver(dialect.Postgres, entsql.Conn{ExecQuerier: tx})
	return ent.NewClient(ent.Driver(entDriver{driver}))
}

func TestRecipes(t *testing.T) {
	t.Parallel()
	// Each recipe stores a thing with the number 2.
	for name, recipe := range map[string]func(context.Context, *sql.DB, *sql.Tx) error{
		"sqlx": func(ctx context.Context, db *sql.DB, tx *sql.Tx) error {
			var things []Thing
			x := sqlxTx(sqlx.NewDb(db, "pgx"), tx)
			return cmp.Or(errorOf(x.NamedExecContext(ctx, "INSERT INTO things (n) VALUES (:n)", Thing{N: 2})), x.SelectContext(ctx, &things, "SELECT * FROM things"))
		},
		"bun": func(ctx context.Context, db *sql.DB, tx *sql.Tx) error {
			return addWithBun(ctx, bun.NewDB(db, pgdialect.New()), tx, &Thing{N: 2})
		},
		"ent": func(ctx context.Context, _ *sql.DB, tx *sql.Tx) error {
			thing, err := entClient(tx).Thing.Create().SetN(1).Save(ctx)
			if err != nil {
				return err
			}
			return thing.Update().SetN(2).Exec(ctx)
		},
	} {
		t.Run(name, func(t *testing.T) {
			each(t, "^postgres-(pgx|pq|bun)$", func(s *site) {
				s.exec("CREATE TABLE things (id serial PRIMARY KEY, n bigint)")
				seals, err := sqlfence.Open(s.Context(), s.db())
				must(s, err)
				// The library gets a pool that may only read, as the guide recommends.
				s.user = s.database
				s.exec("CREATE USER " + s.user)
				s.exec("GRANT SELECT ON things TO " + s.user)
				reader := s.db()
				work := func(tx *sql.Tx) error { return recipe(s.Context(), reader, tx) }
				fence, err := seals.Seal(s.Context(), s.acquire("k"))
				must(s, err)
				must(s, fence.Tx(s.Context(), nil, work))
				s.wantError(fence.Tx(s.Context(), nil, func(tx *sql.Tx) error { return cmp.Or(work(tx), context.Canceled) }), context.Canceled, "")
				must(s, errorOf(seals.Seal(s.Context(), s.acquire("k"))))
				s.wantError(fence.Tx(s.Context(), nil, work), tenure.ErrFenced, "a later owner")
				if sum := s.number("SELECT sum(n) FROM things"); sum != 2 {
					s.Errorf("the things have the sum %d, want 2", sum)
				}
			})
		})
	}
}
