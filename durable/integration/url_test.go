package integration

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/durabletest"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/durable/remote/postgres"
	"example.com/tenure/internal/longtest"
)

// openURL opens a new schema as a service's --store does.
func openURL(t *testing.T, url string) (b durable.Backend, schema string) {
	schema = "s" + strings.ToLower(rand.Text())
	separator := " "
	if strings.Contains(url, "?") {
		separator = "&"
	}
	b, closePool, err := postgres.Open(t.Context(), url+separator+"schema="+schema)
	must(t, err)
	t.Cleanup(func() { must(t, closePool()) })
	return b, schema
}

// eachRoute runs a test with a direct connection, and through PgBouncer in each mode.
func eachRoute(t *testing.T, test func(t *testing.T, url string)) {
	t.Run("direct", func(t *testing.T) { test(t, setting(t, "DURABLE_POSTGRES")) })
	for _, mode := range []string{"session", "transaction", "statement"} {
		t.Run(mode, func(t *testing.T) { test(t, setting(t, "DURABLE_PGBOUNCER")+" dbname="+mode) })
	}
}

func TestPostgresURLConforms(t *testing.T) {
	eachRoute(t, func(t *testing.T, url string) {
		if url != setting(t, "DURABLE_POSTGRES") {
			longtest.Require(t)
		}
		t.Parallel()
		b, _ := openURL(t, url)
		durabletest.Run(t, b)
	})
}

func TestPostgresURLKeepsStoresApart(t *testing.T) {
	eachRoute(t, func(t *testing.T, url string) {
		var stores [2]durable.Backend
		for i := range stores {
			stores[i], _ = openURL(t, url)
		}
		var histories [12]*scenario.History
		concurrently(t, len(histories), func(i int) error {
			histories[i] = scenario.New(t)
			return errors.Join(histories[i].Run(stores[i%2], 1, "oaaca"), histories[i].Run(stores[i%2], 2, "oaaca"))
		})
		for i, history := range histories {
			history.Verify(stores[i%2])
		}
	})
}

// sessionOf describes the session in which a new store writes. Each write also runs the
// statements of sabotage.
func sessionOf(t *testing.T, url, sabotage string) (description string) {
	admin := connect(t, setting(t, "DURABLE_POSTGRES"))
	b, schema := openURL(t, url)
	log, err := durable.New(b).Open(t.Context(), "k", scenario.Lease(t, 1), new(scenario.State).Options())
	must(t, err)
	exec(t, admin, strings.ReplaceAll(`CREATE TABLE S.seen AS SELECT '' AS session;
		CREATE FUNCTION S.note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			UPDATE S.seen SET session = format('%s seqscan=%s prepared=%s', current_setting('default_toast_compression'),
				current_setting('enable_seqscan'), EXISTS (SELECT FROM pg_prepared_statements));
			`+sabotage+` RETURN NULL; END $$;
		CREATE TRIGGER note AFTER INSERT ON S.tenure_objects EXECUTE FUNCTION S.note()`, "S.", schema+"."))
	for range 40 { // enough to use each connection twice
		_, err := log.Append(t.Context(), bytes.Repeat([]byte("x"), 10_000))
		must(t, err)
	}
	must(t, admin.QueryRow(`TABLE `+schema+`.seen`).Scan(&description))
	return description
}

func TestOnlyDirectSessionsKeepState(t *testing.T) {
	const untouched = "pglz seqscan=on prepared=f"
	direct, pooler := setting(t, "DURABLE_POSTGRES"), setting(t, "DURABLE_PGBOUNCER")
	best := "pglz"
	if exec(t, connect(t, direct), `SELECT FROM pg_config WHERE setting LIKE '%--with-lz4%'`) > 0 {
		best = "lz4"
	}
	t.Log("the server's best compression is", best)
	for name, c := range map[string]struct{ url, sabotage, want string }{
		"direct":               {direct, "", best + " seqscan=off prepared=t"},
		"a chosen compression": {direct + "&default_toast_compression=pglz", "", "pglz seqscan=off prepared=t"},
		"a chosen mode":        {direct + "&default_query_exec_mode=exec", "", untouched},
		"no statement cache":   {direct + "&statement_cache_capacity=0", "", best + " seqscan=off prepared=f"},
		"session pooling":      {pooler + " dbname=session", "", untouched},
		"transaction pooling":  {pooler + " dbname=transaction", "", untouched},
		"statement pooling":    {pooler + " dbname=statement", "", untouched},
		"an undetected pooler": {direct, "DEALLOCATE ALL;", untouched},
	} {
		t.Run(name, func(t *testing.T) {
			if got := sessionOf(t, c.url, c.sabotage); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestPostgresReadsSegmentsOfAnySizeTogether(t *testing.T) {
	eachRoute(t, func(t *testing.T, url string) {
		b, _ := openURL(t, url)
		sizes := []int{0, 1, 64 << 10, 64<<10 + 1}
		concurrently(t, 100, func(i int) error {
			id, name := scenario.ID(fmt.Sprint(i%3)), fmt.Sprint("log-1-", i/3)
			if _, err := b.Get(t.Context(), id, name); !errors.Is(err, durable.ErrAbsent) {
				return fmt.Errorf("segment %d before its Put: got %v", i, err)
			}
			want := bytes.Repeat([]byte{byte(i)}, sizes[i%len(sizes)])
			if err := b.Put(t.Context(), id, name, want); err != nil {
				return err
			}
			got, err := b.Get(t.Context(), id, name)
			if err == nil && !bytes.Equal(got, want) {
				return fmt.Errorf("segment %d has %d wrong bytes", i, len(got))
			}
			return err
		})
	})
}
