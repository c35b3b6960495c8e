package app

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"example.com/tenure"
)

// jobFormat is the version of jobSchema and of its rules: see app/README.md.
const jobFormat = 1

const jobSchema = `CREATE VIEW _tenure_version AS SELECT 1 AS jobs;
CREATE TABLE _tenure_jobs (
  id       INTEGER PRIMARY KEY AUTOINCREMENT,
  name     TEXT NOT NULL,
  key      TEXT NOT NULL,
  arg      TEXT NOT NULL DEFAULT 'null',
  due      INTEGER NOT NULL CHECK (due BETWEEN 1 AND 253402300799999),
  attempts INTEGER NOT NULL DEFAULT 0,
  error    TEXT,
  UNIQUE (name, key)
) STRICT;
CREATE INDEX _tenure_jobs_due ON _tenure_jobs (due);
CREATE INDEX _tenure_jobs_name ON _tenure_jobs (name, due);
CREATE INDEX _tenure_jobs_failing ON _tenure_jobs (id) WHERE error IS NOT NULL;`

// scriptMistakes make SQLite run more or less of a script than its author expects, without an
// error. The first is the marker of goose, sql-migrate or dbmate. The TypeScript SDK has the same list.
var scriptMistakes = []struct {
	pattern     *regexp.Regexp
	description string
}{
	{regexp.MustCompile(`(?im)^[ \t]*--[ \t]*(\+goose[ \t]+down|\+migrate[ \t]+down|migrate:down)\b`), "a Down section, which runs too; remove it"},
	{regexp.MustCompile(`--[^\n]*\r[ \t]*\S`), "a comment that ends with CR alone, so SQLite skips the next lines too; end lines with LF or CRLF"},
	{regexp.MustCompile(`\x00\s*[^\s\x00]`), "a NUL character, at which SQLite stops reading; remove it, and save the script as UTF-8"},
}

// checkScripts describes the first script that has one of the scriptMistakes.
func checkScripts(migrations []string) error {
	for i, text := range migrations {
		for _, mistake := range scriptMistakes {
			if mistake.pattern.MatchString(text) {
				return fmt.Errorf("migration %d has %s", i+1, mistake.description)
			}
		}
	}
	return nil
}

// A schema opens and migrates the databases of one run of an App.
type schema struct {
	sqlite     driver.Driver
	params     string
	migrations []string
	scripts    []script // of migrations
	strict     bool
	warning    error // about the list itself
}

// newSchema finds the driver and migrates an empty database, so that a broken version
// stops before it takes any tenant.
func newSchema(ctx context.Context, a *App) (*schema, error) {
	if err := checkParams(a.DSNParams); err != nil {
		return nil, err
	}
	db, err := sql.Open(a.driver, ":memory:")
	if err != nil {
		return nil, err
	}
	defer db.Close()
	s := &schema{sqlite: db.Driver(), params: a.DSNParams, migrations: a.migrations, scripts: newScripts(a.migrations), strict: a.StrictMigrations}
	s.warning = checkScripts(s.migrations)
	if s.strict && s.warning != nil {
		return nil, s.warning
	}
	return s, s.rehearse(ctx)
}

// checkParams accepts only a driver's parameters. Those of SQLite itself, which have no
// underscore, change how the file is locked.
func checkParams(params string) error {
	values, err := url.ParseQuery(params)
	valid := err == nil && !strings.Contains(params, "#")
	for name := range values {
		valid = valid && strings.HasPrefix(name, "_") && name != "_txlock"
	}
	if !valid {
		return &tenure.InvalidError{Field: "DSNParams", Value: fmt.Sprintf("%.64q", params), Bound: "a URL query whose names start with an underscore, without _txlock"}
	}
	return nil
}

// rehearse uses a file in WAL mode, like a tenant's, because some statements fail only there.
func (s *schema) rehearse(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "tenure-rehearsal-")
	if err != nil { // a container may have no writable temporary directory
		_, err := s.migrate(ctx, ":memory:")
		return err
	}
	defer os.RemoveAll(dir)
	dsn := s.dsn(filepath.Join(dir, "empty.db"))
	if err := s.queryOnce(ctx, dsn, `PRAGMA journal_mode = WAL`, new(string)); err != nil {
		return err
	}
	if _, err := s.migrate(ctx, dsn); err != nil {
		return err
	}
	var modes string
	err = s.queryOnce(ctx, dsn, `SELECT journal_mode || ' and ' || locking_mode FROM pragma_journal_mode, pragma_locking_mode`, &modes)
	if err == nil && modes != "wal and normal" {
		err = fmt.Errorf("the journal mode and the locking mode are %s, but must stay wal and normal; remove the setting from DSNParams", modes)
	}
	return err
}

// migrateCopy is the Migrate of a rehearsal on a tenant's data.
func (s *schema) migrateCopy(ctx context.Context, path string) (refusal, err error) {
	_, refusal = s.migrate(ctx, s.dsn(path))
	return refusal, ctx.Err()
}

func (s *schema) queryOnce(ctx context.Context, dsn, query string, result *string) error {
	db := connect(s.sqlite, dsn, "foreign_keys = OFF")
	defer db.Close()
	return db.QueryRowContext(ctx, query).Scan(result)
}

// dsn returns the name under which the driver opens a file.
func (s *schema) dsn(path string, params ...string) string {
	if s.params != "" {
		params = append(params, s.params)
	}
	return (&url.URL{Scheme: "file", Path: path, RawQuery: strings.Join(params, "&")}).String()
}

// migrate adds the job table and runs the missing migrations. It accepts a database that
// is ahead, because a rollout can move a tenant back to an older replica. The warning
// says why the database may lack the schema that the list describes.
func (s *schema) migrate(ctx context.Context, dsn string) (warning, err error) {
	db := connect(s.sqlite, dsn, "foreign_keys = OFF") // or rebuilding a table would cascade
	defer db.Close()                                   // it rolls a failed script back
	conn, err := db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if err := ensureJobTable(ctx, conn); err != nil {
		return nil, fmt.Errorf("job table: %w", err)
	}
	h, err := readHistory(ctx, conn)
	if err != nil {
		return nil, err
	}
	difference, err := h.compare(s.scripts)
	if err != nil {
		return nil, err
	}
	if s.strict && difference != nil {
		return nil, difference
	}
	if h.count() > h.userVersion { // a dump omits it, and 0.4.0 reads nothing else
		if _, err := conn.ExecContext(ctx, fmt.Sprint("PRAGMA user_version = ", h.count())); err != nil {
			return nil, err
		}
	}
	for number := h.count() + 1; number <= len(s.migrations); number++ {
		if err := applyMigration(ctx, conn, s.migrations[number-1], number); err != nil {
			return nil, fmt.Errorf("migration %d: %w", number, explainTransaction(err))
		}
	}
	return cmp.Or(difference, h.skipped(len(s.migrations)), s.warning), nil
}

// explainTransaction adds the fix to the error of a script that begins or ends a transaction.
func explainTransaction(err error) error {
	if text := err.Error(); strings.Contains(text, "transaction within a transaction") || strings.Contains(text, "no transaction is active") {
		return fmt.Errorf("%w; remove BEGIN and COMMIT, because each migration runs in its own transaction", err)
	}
	return err
}

func ensureJobTable(ctx context.Context, conn *sql.Conn) error {
	var exists bool
	if err := conn.QueryRowContext(ctx, `SELECT count(*) FROM sqlite_schema WHERE name = '_tenure_version'`).Scan(&exists); err != nil {
		return err
	} else if !exists {
		_, err = conn.ExecContext(ctx, "BEGIN IMMEDIATE;"+jobSchema+"COMMIT")
		return err
	}
	var format int
	err := conn.QueryRowContext(ctx, `SELECT jobs FROM _tenure_version`).Scan(&format)
	if err == nil && format != jobFormat {
		err = fmt.Errorf("it has format %d, but this program knows only format %d; upgrade Tenure", format, jobFormat)
	}
	return err
}

func applyMigration(ctx context.Context, conn *sql.Conn, script string, number int) error {
	const violations = `SELECT count(*) FROM pragma_foreign_key_check`
	var before, after int
	if err := conn.QueryRowContext(ctx, violations).Scan(&before); err != nil {
		return err
	}
	if _, err := conn.ExecContext(ctx, "BEGIN IMMEDIATE;"+script); err != nil {
		return err
	}
	if err := conn.QueryRowContext(ctx, violations).Scan(&after); err != nil {
		return err
	} else if after > before {
		return fmt.Errorf("it leaves %d rows whose foreign key refers to no row; delete or update them in the migration", after-before)
	}
	const record = "REPLACE INTO _tenure_migrations VALUES (%[1]d, '%[2]s'); PRAGMA user_version = %[1]d; COMMIT"
	_, err := conn.ExecContext(ctx, fmt.Sprintf(record, number, digest(script)))
	return err
}

// connect returns a pool whose connections have the pragma. The file is only a cache, so
// they never wait for the disk.
func connect(sqlite driver.Driver, dsn, pragma string) *sql.DB {
	return sql.OpenDB(connector{sqlite, dsn, "PRAGMA busy_timeout = 5000; PRAGMA synchronous = OFF; PRAGMA " + pragma})
}

// A connector sets pragmas with SQL, because drivers differ in their DSN parameters.
type connector struct {
	driver       driver.Driver
	dsn, pragmas string
}

func (c connector) Driver() driver.Driver { return c.driver }

func (c connector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.driver.Open(c.dsn)
	if err != nil {
		return nil, err
	}
	err = errors.New("the driver's connections lack ExecContext")
	if execer, ok := conn.(driver.ExecerContext); ok {
		_, err = execer.ExecContext(ctx, c.pragmas, nil)
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}
