package replica

import (
	"context"
	"net/http"
	"time"

	"example.com/tenure/client"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// SlowOpen is how long the system Overloaded takes to open a tenant.
const SlowOpen = 320 * time.Millisecond

// overloaded serves tenants that are slow to open, and evicts them to make room.
func (s *service) overloaded() (http.Handler, error) {
	c, err := client.Dial(client.Config{Addrs: s.Servers})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	f, err := fleet.Join(ctx, fleet.Config[string]{
		Name: s.Fleet, Cluster: c, Replica: s.Addr, Addr: s.Addr, MaxRunning: fleet.AutoRunning,
		Tenants: fleet.OnDemand(fleet.Demand{Idle: time.Hour, MaxOpen: s.Tenants}),
		Open: func(context.Context, string, *holder.Lease) (string, error) {
			time.Sleep(SlowOpen)
			return s.activate(), nil
		},
	})
	if err != nil {
		return nil, err
	}
	return f.Handle(fleet.PathValue("tenant"), s.respond), nil
}
