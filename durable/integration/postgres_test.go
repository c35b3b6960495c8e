package integration

import (
	"errors"
	"strings"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

func TestPostgresCommitsSynchronously(t *testing.T) {
	db := newSchema(t, "&synchronous_commit=off")
	db.SetMaxOpenConns(1) // no operation may need a second connection
	exec(t, db, durable.PostgresSchema)
	exec(t, db, `CREATE FUNCTION require_sync() RETURNS trigger LANGUAGE plpgsql AS $$
		BEGIN ASSERT current_setting('synchronous_commit') = 'on'; RETURN NULL; END $$`)
	for _, table := range []string{"tenure_heads", "tenure_objects"} { // deferred triggers run at commit
		exec(t, db, `CREATE CONSTRAINT TRIGGER sync AFTER INSERT OR UPDATE OR DELETE ON `+table+` INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION require_sync()`)
	}
	must(t, scenario.New(t).Run(durable.Postgres(db), 1, "oace"))
	must(t, durable.New(durable.Postgres(db)).Sweep(t.Context()))
	var after string
	if err := db.QueryRow(`SHOW synchronous_commit`).Scan(&after); err != nil || after != "off" {
		t.Errorf("the session's setting became %q: %v", after, err)
	}
}

func TestPostgresRefusesAStandby(t *testing.T) {
	must(t, durable.Probe(t.Context(), durable.Postgres(connect(t, setting(t, "DURABLE_POSTGRES")))))
	standby := connect(t, setting(t, "DURABLE_STANDBY"))
	awaitTrue(t, standby, `SELECT to_regclass('tenure_heads') IS NOT NULL`)
	if err := scenario.New(t).Run(durable.Postgres(standby), 1, "o"); err == nil || !strings.Contains(err.Error(), "connect to the primary") {
		t.Errorf("got %v", err)
	}
}

func TestMissingSocketIsNotAnAbsentKey(t *testing.T) {
	b := durable.Postgres(connect(t, "host="+t.TempDir()))
	if _, _, err := b.Head(t.Context(), scenario.ID("k")); err == nil || errors.Is(err, durable.ErrAbsent) {
		t.Errorf("got %v", err)
	}
}
