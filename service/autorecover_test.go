package service

import (
	"context"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/permit"
	"example.com/tenure/internal/route"
)

func TestAutoRecoverOptions(t *testing.T) {
	t.Chdir(t.TempDir())
	const container = "--auto-recover --seeds peers:7400 --advertise 10.0.0.7:8001 --" + insecureFlag
	for line, want := range map[string]string{
		"--auto-recover":                          "requires --seeds",
		"--auto-recover --peers r1=127.0.0.1:1":   "requires --seeds",
		"--auto-recover --seeds 127.0.0.1:1":      "",
		container:                                 "outside --data",
		container + " --data d --store d/shared":  "outside --data",
		container + " --data d --store d-shared":  "",
		container + " --data . --store s3://b/ab": "",
	} {
		_, err := parseAndResolve(t, line)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}

func TestAutoRecoverNeedsNoInitAndAllowsLocalReads(t *testing.T) {
	dir := t.TempDir()
	opened := 0
	schemes := durable.Schemes{"counted": func(context.Context, string) (durable.Backend, func() error, error) {
		opened++
		return durable.Dir(filepath.Join(dir, "store")), nil, nil
	}}
	r, err := Start(t.Context(), "notes", &Options{
		AutoRecover: true, Seeds: []string{freeport.For(t)}, HTTP: freeport.For(t), Data: dir, Store: "counted://store", Schemes: schemes, Logger: hclog.NewNullLogger(),
	})
	must(t, err)
	defer r.Close()
	if opened != 2 {
		t.Errorf("the record shares the tenants' connections: the store was opened %d times", opened)
	}
	h, err := holder.New(r.choreHolder())
	must(t, err)
	defer h.Close(t.Context())
	if !permit.Marked(h.Owner()) {
		t.Errorf("the owner %s is not marked, so a slow store would stop its longest leases", h.Owner())
	}
	lease, err := h.Acquire(t.Context(), "tenant")
	must(t, err)
	log, err := r.Store().Open(t.Context(), "tenant", lease, durable.Options{Create: true, LocalReads: true, Apply: func(uint64, []byte) error { return nil }})
	must(t, err)
	must(t, log.Close())

	ping := r.withPermitCheck(func(context.Context) error { return nil })
	must(t, ping(t.Context()))
	route.PermitsOf(r.cluster).Stop()
	if err := ping(t.Context()); err != nil {
		t.Errorf("a replica without a permit blames a store that works: %v", err)
	}
}

// A replica without the flag has the member key of a release without permits.
func TestCensusFindsAReplicaWithoutPermits(t *testing.T) {
	t.Parallel()
	seeds := []string{freeport.For(t), freeport.For(t)}
	store := t.TempDir()
	join := func(listen string, autoRecover bool) *Replica {
		r, err := Start(t.Context(), "notes", &Options{
			AutoRecover: autoRecover, Seeds: seeds, NodeListen: listen, HTTP: freeport.For(t), Data: t.TempDir(), Store: store, Logger: hclog.NewNullLogger(),
		})
		must(t, err)
		t.Cleanup(func() { r.Close() })
		open := func(context.Context, string, *holder.Lease) (int, error) { return 0, nil }
		_, err = Join(t.Context(), r, fleet.Config[int]{Tenants: fleet.OnDemand(fleet.Demand{}), Open: open})
		must(t, err)
		return r
	}
	first := join(seeds[0], true)
	if all, err := first.allUsePermits(t.Context(), first.cluster); !all || err != nil {
		t.Errorf("with one replica: %v, %v", all, err)
	}
	join(seeds[1], false)
	if all, err := first.allUsePermits(t.Context(), first.cluster); all || err != nil {
		t.Errorf("with a replica that lacks the flag: %v, %v", all, err)
	}
}
