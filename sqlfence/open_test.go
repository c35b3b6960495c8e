package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
)

// The tests on real servers are in durable/integration/sqlfence.

// A cannedServer maps each query to its row.
type cannedServer map[string]cannedRow

func (cannedServer) exec(context.Context, string, ...any) error { return errors.ErrUnsupported }

func (s cannedServer) queryRow(_ context.Context, query string, _ ...any) row { return s[query] }

type cannedRow []string

func (r cannedRow) Scan(dest ...any) error {
	if r == nil {
		return sql.ErrNoRows
	}
	for i, value := range r {
		*dest[i].(*string) = value
	}
	return nil
}

func TestIdentify(t *testing.T) {
	for _, c := range []struct {
		version, product string
		replication      cannedRow
		want             *dialect
		refusal          string
	}{
		{version: "PostgreSQL 12.22 on x86_64-pc-linux-gnu", want: postgres},
		{version: "PostgreSQL 19beta1 on aarch64-unknown-linux-gnu", want: postgres},
		{version: "8.4.3", product: "MySQL Community Server - GPL", want: mysql},
		{version: "8.0.36-28", product: "Percona Server (GPL)", want: mysql},
		{version: "11.8.2-MariaDB-log", want: mariadb},
		{version: "PostgreSQL 11.22 on x86_64-pc-linux-gnu", refusal: "11.22"},
		{version: "PostgreSQL 8.0.2 on i686-pc-linux-gnu, Redshift 1.0.7", refusal: "Redshift"},
		{version: "PostgreSQL 15.2-YB-2.25.0.0-b0", refusal: "YB"},
		{version: "CockroachDB CCL v24.3.1", refusal: "CockroachDB"},
		{version: "8.0.11-TiDB-v8.5.0", refusal: "TiDB"},
		{version: "8.0.30-Vitess", refusal: "Vitess"},
		{version: "8.0.33", product: "Dolt", refusal: "Dolt"},
		{version: "24.8.4.13", refusal: "24.8.4.13"},
		{version: "10.11.6-MariaDB", replication: cannedRow{"wsrep_provider", "libgalera_smm.so"}, refusal: "Galera"},
	} {
		server := cannedServer{"SELECT version()": {c.version}, "SELECT @@version_comment": {c.product}, multiPrimary: c.replication}
		got, err := identify(t.Context(), server)
		if got != c.want {
			t.Errorf("%s has the wrong dialect, and the error %v", c.version, err)
		}
		if c.want == nil && (!errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), c.refusal)) {
			t.Errorf("%s: got %v, want a refusal with %q", c.version, err, c.refusal)
		}
	}
}

func TestSchemaNames(t *testing.T) {
	for _, name := range []string{"", "a\x00b", "\xff", strings.Repeat("x", 64), strings.Repeat("ä", 32)} {
		server := cannedServer{"SELECT version()": {"PostgreSQL 15.1"}}
		_, err := open[*sql.Tx, *sql.TxOptions](t.Context(), server, []Option{Schema(name)})
		if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "Schema "+strconv.Quote(name)) {
			t.Errorf("%q: got %v, want a refusal of that name", name, err)
		}
	}
}

func TestEvictionDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = 10 * time.Second
		for timeout, want := range map[time.Duration]time.Duration{time.Minute: 5 * time.Second, 7 * time.Second: 5 * time.Second, 5 * time.Second: 4 * time.Second, 0: time.Millisecond} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			if got := evictionDelay(ctx, ttl, 0); got != want {
				t.Errorf("with a timeout of %v, the first eviction comes after %v, want %v", timeout, got, want)
			}
			cancel()
		}
		var total time.Duration
		for round := range maxEvictions {
			total += evictionDelay(t.Context(), ttl, round)
		}
		if total >= ttl {
			t.Errorf("the last eviction comes after %v", total)
		}
	})
}

func TestInvalidArguments(t *testing.T) {
	if _, err := Open(t.Context(), nil); !errors.Is(err, tenure.ErrInvalid) {
		t.Errorf("without a database: %v", err)
	}
	for _, d := range []time.Duration{-time.Second, 10, 25 * time.Hour} {
		_, err := open[*sql.Tx, *sql.TxOptions](t.Context(), cannedServer{}, []Option{IdleTimeout(d)})
		want := "IdleTimeout " + d.String() + ": must be from 100ms to 24h"
		if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
