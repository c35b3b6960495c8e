//go:build linux || darwin

package rehearsal

import (
	"context"
	"errors"
	"os"
	"testing"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func withTenants(t *testing.T, names ...string) Rehearsal {
	cluster, store := holdertest.NewStore(nil), durable.New(durable.Dir(t.TempDir()))
	h, err := holder.New(holder.Config{Store: cluster, Replica: "r1"})
	must(t, err)
	defer h.Close(t.Context())
	files, err := sqlitedb.New(store, sqlitedb.Config{Dir: t.TempDir()})
	must(t, err)
	defer files.Close()
	for _, name := range names {
		lease, err := h.Acquire(t.Context(), "f/t/"+name)
		must(t, err)
		_, err = files.Open(t.Context(), name, lease, sqlitedb.Options{Create: true})
		must(t, err)
	}
	return Rehearsal{Fleet: "f", Cluster: cluster, Store: store, Dir: t.TempDir(), Log: hclog.NewNullLogger()}
}

func TestOnlyARepairEndsARefusal(t *testing.T) {
	r := withTenants(t, "ann", "a/../b")
	names, known := r.sample(t.Context()), make(results)
	failure := errors.New("failure")
	for i, step := range []struct {
		refusal, err error
		refused      bool
	}{
		{failure, nil, true},
		{errors.New("disk I/O error"), nil, true},
		{nil, nil, false},
		{errors.New("database or disk is full"), nil, false},
		{nil, failure, false},
		{failure, nil, false}, // it skips the tenants whose attempts did not finish
		{failure, nil, false},
	} {
		r.Migrate = func(context.Context, string) (refusal, err error) { return step.refusal, step.err }
		r.round(t.Context(), names, known)
		if err := known.refusal(); (err != nil) != step.refused {
			t.Errorf("round %d: got %v", i, err)
		}
	}
}

func TestAReleaseThatHasPassedCanRestart(t *testing.T) {
	r := withTenants(t, "ann", "bob")
	attempts := 0
	r.Migrate = func(context.Context, string) (refusal, err error) {
		attempts++
		return nil, nil
	}
	for _, r.Release = range []string{"old", "new", "old"} {
		must(t, r.Await(t.Context()))
	}
	if left, _ := os.ReadDir(r.Dir); attempts != 4 || len(left) != 1 {
		t.Errorf("%d attempts have left %v", attempts, left)
	}
}
