package sqlfence_test

import (
	"database/sql"
	"errors"
	"regexp"
	"strings"
	"testing"

	"example.com/tenure"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/sqlfence"
)

// home returns the schema that a new connection uses.
func (s *site) home() string { return s.either("public", s.database) }

func (s *site) quote(name string) string {
	mark := s.either(`"`, "`")
	return mark + strings.ReplaceAll(name, mark, mark+mark) + mark
}

// schema creates a schema whose name ends with the suffix, and returns that name.
func (s *site) schema(suffix string) string {
	name := s.database + suffix
	s.exec("CREATE SCHEMA " + s.quote(name))
	if s.library == "mysql" {
		s.Cleanup(func() { s.exec("DROP SCHEMA " + s.quote(name)) })
	}
	return name
}

func (s *site) createSeals(schema string) {
	s.exec(strings.Replace(s.migration(), "tenure_fence", s.quote(schema)+".tenure_fence", 1))
}

func (s *site) use(schema string) string {
	return s.either("SET search_path = ", "USE ") + s.quote(schema)
}

// grantedRole creates a role of PostgreSQL with the documented rights, and returns its name.
func (s *site) grantedRole() string {
	role := s.database + "_role"
	s.exec("CREATE ROLE " + role)
	s.exec("GRANT SELECT, INSERT, UPDATE ON tenure_fence, item TO " + role)
	return role
}

// reconnect makes PgBouncer replace its connections to the site's database.
func (s *site) reconnect() {
	console, err := sql.Open("pgx", "postgres://postgres@"+s.address()+"/pgbouncer?sslmode=disable&default_query_exec_mode=simple_protocol")
	must(s, err)
	defer console.Close()
	must(s, errorOf(console.Exec("RECONNECT "+s.database)))
}

func (s *site) wantSchemaError(err error) {
	s.Helper()
	if !namesSchema(err) || errors.Is(err, tenure.ErrFenced) {
		s.Errorf("got %v, want an ordinary error that names sqlfence.Schema", err)
	}
}

func TestUnusualSchemaNames(t *testing.T) {
	each(t, all, func(s *site) {
		longest := strings.Repeat("x", 63-len(s.database)) + s.either("", "ä")
		var names []string
		for _, suffix := range []string{"a", "A", `'"` + "`", `.b c;--`, `\\'\`, "$1?%d{table}", "ä日本", "\n/*", longest} {
			names = append(names, s.schema(suffix))
		}
		settings := []string{""}
		switch {
		case s.library == "mysql":
			settings = append(settings, "&sql_mode='ANSI,NO_BACKSLASH_ESCAPES'&interpolateParams=true")
		case s.name() == "postgres-pq":
			settings = append(settings, "&standard_conforming_strings=off")
		case s.name() == "postgres-pgx":
			settings = append(settings, "&default_query_exec_mode=simple_protocol")
		}
		s.connections = 1
		for _, setting := range settings {
			s.params = s.target.params + setting
			for _, name := range names {
				former := s.own(s.open(sqlfence.Schema(name)))
				must(s, former.do(insert(1)))
				// A replica that selects the schema itself must find the same table.
				current := s.own(s.openIn(name))
				must(s, current.do(run("SELECT 1")))
				s.wantError(former.do(insert(1)), tenure.ErrFenced, "a later owner")
				if got := s.number("SELECT epoch FROM " + s.quote(name) + ".tenure_fence"); uint64(got) != current.lease.Epoch() {
					s.Errorf("the schema %q has epoch %d, want %d", name, got, current.lease.Epoch())
				}
			}
		}
		s.wantError(errorOf(s.tryOpen(sqlfence.Schema(s.database+longest+"x"))), tenure.ErrInvalid, "Schema")
	})
}

// openIn opens the table without the option, on the only connection of a pool, which has selected the
// schema. Behind PgBouncer, a connection has no settings of its own, so it passes the option.
func (s *site) openIn(schema string) *table {
	if s.server == "pgbouncer" {
		return s.open(sqlfence.Schema(schema))
	}
	s.connections = 1
	s.beforeOpen = s.use(schema)
	defer func() { s.beforeOpen = "" }()
	return s.open()
}

// The option cannot be needed for a name that the connection's character set lacks.
func TestDefaultDatabaseOutsideTheCharacterSet(t *testing.T) {
	each(t, onMySQL, func(s *site) {
		home := s.database
		s.database, s.params = s.schema("日本"), "&charset=latin1"
		defer func() { s.database = home }()
		must(s, s.own(s.open()).do(run("SELECT 1")))
	})
}

// The server for this test is MariaDB with lower_case_table_names=1.
func TestDatabaseNamesWithoutCase(t *testing.T) {
	t.Parallel()
	folding := target{"folding", "mysql", ""}
	if folding.address() == "" {
		t.Skip("SQLFENCE_FOLDING is not set; run .ci/checks/sqlfence mysql")
	}
	s := newSite(t, folding)
	s.connections = 1
	upper := strings.ToUpper(s.database)
	former := s.own(s.open())
	must(s, former.do(run(s.use(upper))))
	must(s, former.do(insert(1)))
	must(s, s.own(s.open(sqlfence.Schema(upper))).do(insert(2)))
	s.wantError(former.do(insert(3)), tenure.ErrFenced, "a later owner")
}

func TestOpenOnConnectionsInDifferentSchemas(t *testing.T) {
	each(t, direct, func(s *site) {
		a, b := s.schema("a"), s.schema("b")
		one, two := s.openIn(a), s.openIn(b)
		former := s.own(one)
		s.own(two)
		must(s, one.pool.exec(s.use(b)))
		s.wantSchemaError(former.do(run("SELECT 1")))
		s.wantSchemaError(errorOf(one.seal(s.Context(), s.acquire("k"))))
	})
}

// A driver's prepared statements keep their table when a new one hides it.
func TestHiddenTable(t *testing.T) {
	each(t, "^postgres", func(s *site) {
		s.open()
		first := s.schema("first")
		s.connections = 1
		s.beforeOpen = s.use(first) + ", public"
		seals := s.open()
		o := s.own(seals)
		for range 10 { // The server starts to reuse a plan after five calls.
			must(s, o.do(insert(1)))
		}
		s.createSeals(first)
		s.wantSchemaError(o.do(insert(2)))
		s.exec("DROP TABLE " + first + ".tenure_fence")
		must(s, o.do(run("CREATE TEMPORARY TABLE other (n int)")))
		must(s, o.do(run("CREATE TEMPORARY TABLE tenure_fence (LIKE public.tenure_fence INCLUDING ALL)")))
		s.wantSchemaError(o.do(insert(2)))
		s.wantSchemaError(errorOf(seals.seal(s.Context(), o.lease)))
		s.wantItems(10)
	})
}

func TestTemporaryTableIsRefused(t *testing.T) {
	each(t, "^postgres", func(s *site) {
		s.connections = 1
		s.wantError(errorOf(s.tryOpen(sqlfence.Schema("pg_temp"))), tenure.ErrInvalid, "temporary")
		s.beforeOpen = "SET search_path = pg_temp, public"
		s.wantError(errorOf(s.tryOpen()), tenure.ErrInvalid, "temporary")
	})
}

func TestTableIsCreatedAgain(t *testing.T) {
	each(t, all, func(s *site) {
		seals := s.open()
		o := s.own(seals)
		s.exec("DROP TABLE tenure_fence")
		s.wantSchemaError(o.do(insert(1)))
		s.exec(s.migration())
		must(s, s.own(seals).do(insert(1)))
	})
}

func TestRemediesForAnotherCluster(t *testing.T) {
	each(t, perServer, func(s *site) {
		seals := s.open()
		s.own(seals)
		other := s.own(seals)
		s.cluster = holdertest.NewStore(nil)
		lease := s.acquire("k")
		_, err := seals.seal(s.Context(), lease)
		s.wantError(err, tenure.ErrFenced, "sqlfence.Schema")
		s.wantError(err, tenure.ErrFenced, "stop all replicas")

		separate, err2 := s.open(sqlfence.Schema(s.schema("own"))).seal(s.Context(), lease)
		must(s, err2)
		must(s, errors.Join(separate.do(insert(1)), other.do(insert(2))))

		s.exec(regexp.MustCompile(`DELETE FROM \S+tenure_fence`).FindString(err.Error()))
		must(s, errorOf(seals.seal(s.Context(), lease)))
	})
}
