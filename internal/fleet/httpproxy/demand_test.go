package httpproxy_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

func tenantRoutes(r *replica) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("POST /t/{tenant}", r.Handle(fleet.PathValue("tenant"), sayName))
	mux.Handle("DELETE /t/{tenant}", r.HandleDelete(fleet.PathValue("tenant")))
	return mux
}

func TestOnDemand(t *testing.T) {
	s := newService(t)
	var erased atomic.Int64
	s.routes = tenantRoutes
	s.configure = func(c *fleet.Config[string]) {
		c.Patience = time.Second
		c.Tenants = fleet.OnDemand(fleet.Demand{Idle: time.Hour, MaxOpen: 1, Exists: func(_ context.Context, name string) (bool, error) { return name != "ann-typo", nil }})
		c.Erase = func(_ context.Context, name string, _ *holder.Lease) error {
			erased.Add(1)
			if name == "ann-stuck" {
				return errors.New("secret")
			}
			return nil
		}
		if c.Replica == "entry" {
			c.Open = nil
		}
	}
	owner, gateway := s.start()
	for _, at := range []*replica{owner, gateway} {
		s.want(s.send("POST", at.url()+"-typo", ""), "404")
		s.want(s.send("DELETE", at.url(), ""), "204") // awake
		s.want(s.send("DELETE", at.url(), ""), "204") // asleep
		s.want(s.send("DELETE", at.url()+"-stuck", ""), "500 the request failed")
		s.want(s.send("POST", at.url(), ""), "200 owner")
	}
	if erased.Load() != 6 {
		t.Errorf("Erase ran %d times for 6 requests", erased.Load())
	}
	err := owner.Do(t.Context(), "ann", func(context.Context, string) error {
		s.want(s.send("POST", gateway.url()+"-2", ""), "503", "not applied", fleet.ErrFull.Error())
		return nil
	})
	var metrics strings.Builder
	if err := errors.Join(err, owner.WriteMetrics(&metrics)); err != nil {
		t.Fatal(err)
	}
	s.want(metrics.String(), "", "tenure_holder_leases ", `tenants_open{fleet="svc"} 1`, `deletions_total{fleet="svc"} 4`,
		`wakes_total{fleet="svc"} 3`, `open_seconds_count{fleet="svc"} 3`, `reason="unknown"} 2`)
	if strings.Contains(metrics.String(), `"ann`) {
		t.Errorf("a label names a tenant:\n%s", &metrics)
	}
}

func TestDeleteUnsupported(t *testing.T) {
	s := newService(t)
	s.routes = tenantRoutes
	_, entry := s.start()
	s.want(s.send("DELETE", entry.url(), ""), "501", "OnDemand")
}
