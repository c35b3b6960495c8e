package postgres

import (
	"testing"

	"github.com/jackc/pgx/v5"
)

func TestPreparedStatementsOnlyOnRequest(t *testing.T) {
	for url, want := range map[string]pgx.QueryExecMode{
		"postgres://localhost/db": pgx.QueryExecModeExec,
		"postgres://localhost/db?default_query_exec_mode=cache_statement": pgx.QueryExecModeCacheStatement,
		"host=localhost default_query_exec_mode=simple_protocol":          pgx.QueryExecModeSimpleProtocol,
	} {
		parsed, err := pgx.ParseConfig(url)
		if err != nil {
			t.Fatal(err)
		}
		if got := execMode(url, parsed); got != want {
			t.Errorf("%s: got the mode %v, want %v", url, got, want)
		}
	}
}
