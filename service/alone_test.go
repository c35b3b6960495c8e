package service

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
)

func startAlone(t *testing.T, o Options) *Replica {
	o.HTTP = "127.0.0.1:0"
	o.Data = cmp.Or(o.Data, t.TempDir())
	o.Logger = hclog.NewNullLogger()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	r, err := Start(ctx, "notes", &o)
	must(t, err)
	t.Cleanup(func() { r.Close() })
	return r
}

func TestServicesRunAloneOnAnyLoopbackPort(t *testing.T) {
	s := newSite(t, 0)
	token := func(r *Replica) uint64 {
		_, _, err := r.Locks().TryLock(t.Context(), "key") // Close releases it.
		must(t, err)
		got, err := r.Cluster().Get(t.Context(), "key")
		must(t, err)
		return got.Record.Epoch
	}
	first := startAlone(t, Options{NodeListen: freeport.For(t), Data: s.dir})
	before := token(first)
	token(startAlone(t, Options{NodeListen: "127.0.0.1:0"}))
	must(t, first.Close())
	if after := token(startAlone(t, Options{NodeListen: "localhost:0", Data: s.dir})); after <= before {
		t.Errorf("on another port, token %d followed %d", after, before)
	}
	if _, err := (Options{NodeListen: "127.0.0.1:7600", Domain: "zone"}).resolve("notes"); !errors.Is(err, tenure.ErrInvalid) {
		t.Errorf("with a failure domain: %v", err)
	}
}

func TestTooLongATTLNamesItsSetting(t *testing.T) {
	newSite(t, 0)
	for setting, option := range map[string]time.Duration{"fleet.Config.TTL": 0, "--ttl": time.Hour} {
		r := startAlone(t, Options{NodeListen: freeport.For(t), TTL: option})
		open := func(context.Context, string, *holder.Lease) (int, error) { return 0, nil }
		_, err := Join(t.Context(), r, fleet.Config[int]{TTL: time.Hour, Tenants: fleet.Fixed("a"), Open: open})
		for _, want := range []string{setting, "Options.TTL", "5m0s", "tenure cluster --largest-ttl 1h0m0s"} {
			if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), want) {
				t.Fatalf("no %q in %v", want, err)
			}
		}
		if err := r.Serve(t.Context(), http.NotFoundHandler()); err == nil {
			t.Error("the replica serves after a failed Join")
		}
	}
}

func TestServeWithoutJoinAfterACancellation(t *testing.T) {
	newSite(t, 0)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	must(t, startAlone(t, Options{NodeListen: freeport.For(t)}).Serve(ctx, nil))
}
