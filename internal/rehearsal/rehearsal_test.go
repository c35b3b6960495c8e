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
		{nil, failure, true},
		{nil, nil, true}, // it skips the tenants whose attempts did not finish
		{nil, nil, false},
	} {
		r.Migrate = func(context.Context, string) (refusal, err error) { return step.refusal, step.err }
		r.round(t.Context(), names, known)
		if err := known.refusal(); (err != nil) != step.refused {
			t.Errorf("round %d: got %v", i, err)
		}
	}
	if left, err := os.ReadDir(r.Dir); len(left) > 0 || err != nil {
		t.Errorf("the directory has %v: %v", left, err)
	}
}
