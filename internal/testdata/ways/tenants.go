package ways

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// Tenant is the only tenant of a candidate's fleet.
const Tenant = "tenant"

// FleetConfig describes a fleet that is named after the candidate's key. The state of its tenant is
// the name of the replica that has opened it.
func (c *Candidate) FleetConfig() fleet.Config[string] {
	return fleet.Config[string]{
		Name: c.Key, Cluster: c.Cluster, Replica: c.Name, Clock: c.Clock, Logger: hclog.NewNullLogger(), Tenants: fleet.Fixed(Tenant),
		Open: func(context.Context, string, *holder.Lease) (string, error) { return c.Name, nil },
	}
}

// OwnByRequests owns the key whenever request succeeds, until ctx is cancelled. Only a request that
// this replica has served may succeed.
func (c *Candidate) OwnByRequests(ctx context.Context, request func(context.Context) error) (err error) {
	for ; ctx.Err() == nil; sleep(ctx, retryInterval) {
		err = c.Own(ctx, func() error {
			ctx, cancel := context.WithTimeout(ctx, CallTimeout)
			defer cancel()
			return request(ctx)
		})
	}
	return err
}

func tenantInDo(ctx context.Context, c *Candidate) error {
	f, err := fleet.Join(ctx, c.FleetConfig())
	if err != nil {
		return err
	}
	defer f.Close()
	return c.OwnByRequests(ctx, func(ctx context.Context) error {
		return f.Do(ctx, Tenant, func(context.Context, string) error { return nil })
	})
}

// tenantInHandle relies on a fleet without addresses, which cannot forward.
func tenantInHandle(ctx context.Context, c *Candidate) error {
	f, err := fleet.Join(ctx, c.FleetConfig())
	if err != nil {
		return err
	}
	defer f.Close()
	handler := f.Handle(func(*http.Request) string { return Tenant }, func(http.ResponseWriter, *http.Request, string) error { return nil })
	return c.OwnByRequests(ctx, func(ctx context.Context) error {
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
		if response.Code != http.StatusOK || ctx.Err() != nil { // A cancelled request may get no status.
			return fmt.Errorf("status %d: %s", response.Code, response.Body)
		}
		return nil
	})
}

func tenantInRun(ctx context.Context, c *Candidate) error {
	cfg := c.FleetConfig()
	cfg.Run = func(running context.Context, _ string) error { return c.Own(running, running.Err) }
	f, err := fleet.Join(ctx, cfg)
	if err != nil {
		return err
	}
	<-ctx.Done()
	return f.Close()
}
