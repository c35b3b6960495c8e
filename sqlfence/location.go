package sqlfence

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"example.com/tenure"
)

// A location is the table that Open has found.
type location struct {
	dialect *dialect
	schema  string
	names   *strings.Replacer // fills the placeholders of the dialect's statements
}

// locate finds or creates the table. named is the value of the option Schema, or "".
func locate(ctx context.Context, db querier, d *dialect, named string) (location, error) {
	search := location{dialect: d, names: d.names(named, named)}
	create := search.names.Replace(d.create)
	var schema, layout []byte
	describe := func() error { return search.on(db).queryRow(ctx, d.describe).Scan(&schema, &layout) }
	// Even CREATE TABLE IF NOT EXISTS needs the right to create tables.
	if err := describe(); err != nil {
		return location{}, fmt.Errorf("look for the table tenure_fence: %w", err)
	}
	if len(layout) == 0 {
		// On PostgreSQL, this fails if another replica creates the table at the same time.
		createErr := db.exec(ctx, create)
		err := errors.Join(createErr, describe())
		if len(layout) == 0 && err != nil {
			return location{}, fmt.Errorf("create the table tenure_fence: %w; if this user may not create tables, run %q in a migration, and grant SELECT, INSERT and UPDATE", err, create)
		}
	}
	switch {
	case len(layout) == 0:
		return location{}, errors.New("one connection has created the table tenure_fence, but another does not find it; " + nameTheSchema)
	case string(layout) != d.layout:
		value := fmt.Sprintf(`tenure_fence, whose column "name" has the type %q`, layout)
		return location{}, &tenure.InvalidError{Field: "table", Value: value, Bound: fmt.Sprintf("created with %q", create)}
	case d == postgres && string(schema) == "pg_temp":
		return location{}, &tenure.InvalidError{Field: "table", Value: "tenure_fence, which is temporary", Bound: "in a schema that all replicas share; name that schema with sqlfence.Schema"}
	}
	return location{d, string(schema), d.names(string(schema), named)}, nil
}

// checkSchemaName refuses the names that no server accepts, and those that PostgreSQL would truncate.
func checkSchemaName(d *dialect, name string) error {
	fits := len(name) <= 63 || d != postgres && utf8.RuneCountInString(name) <= 64
	if name != "" && fits && utf8.ValidString(name) && !strings.Contains(name, "\x00") {
		return nil
	}
	return &tenure.InvalidError{Field: "Schema", Value: strconv.Quote(name), Bound: "1 to 63 bytes of UTF-8 without NUL, or up to 64 characters on MySQL and MariaDB"}
}

// String returns the table's qualified name.
func (l location) String() string {
	return l.dialect.qualify(l.schema)
}

const nameTheSchema = "if the program changes search_path or runs USE, pass sqlfence.Schema to Open on all replicas"

// unreachable matches the codes for a missing table, schema or right.
var unreachable = regexp.MustCompile(`^(42P01|42501|3F000|1046|1049|1142|1146)$`)

// check takes the results of a statement that has asked in which schema its connection finds the
// table. It returns an error unless that is the schema that Open has found.
func (l location) check(found []byte, err error) error {
	switch {
	case err != nil || string(found) == l.schema:
		return l.explain(err)
	case len(found) == 0:
		return fmt.Errorf("this connection does not find the table %v; %s", l, nameTheSchema)
	}
	return fmt.Errorf("this connection finds the table %s instead of %v; %s", l.dialect.qualify(string(found)), l, nameTheSchema)
}

// explain adds the remedies to the error of a statement that cannot reach the table.
func (l location) explain(err error) error {
	if !unreachable.MatchString(errorCode(err)) {
		return err
	}
	return fmt.Errorf("%w; the table %v must exist, and the connection's current role needs SELECT, INSERT and UPDATE on it; %s", err, l, nameTheSchema)
}

// on returns a querier for the dialect's statements.
func (l location) on(q querier) querier {
	return locatedQuerier{l, q}
}

type locatedQuerier struct {
	location
	plain querier
}

func (q locatedQuerier) exec(ctx context.Context, statement string, args ...any) error {
	statement, args = q.expand(statement, args)
	return q.plain.exec(ctx, statement, args...)
}

func (q locatedQuerier) queryRow(ctx context.Context, query string, args ...any) row {
	query, args = q.expand(query, args)
	return q.plain.queryRow(ctx, query, args...)
}

// expand inserts the names last, because they can contain any character.
func (l location) expand(statement string, args []any) (string, []any) {
	if l.dialect.inline {
		return l.names.Replace(fmt.Sprintf(statement, args...)), nil
	}
	return l.names.Replace(statement), args
}
