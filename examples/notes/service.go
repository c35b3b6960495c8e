package main

import (
	"context"
	"net/http"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/service"
)

// serve runs one replica of the service until ctx is cancelled.
func serve(ctx context.Context, options *service.Options, idle time.Duration) error {
	r, err := service.Start(ctx, "notes", options)
	if err != nil {
		return err
	}
	defer r.Close()
	f, err := service.Join(ctx, r, fleet.Config[*notebook]{
		Tenants: fleet.OnDemand(fleet.Demand{Idle: idle, MaxOpen: 10_000}),
		Open: func(ctx context.Context, tenant string, lease *holder.Lease) (n *notebook, err error) {
			n = &notebook{epoch: lease.Epoch(), notes: map[string]string{}}
			n.log, err = r.Store().Open(ctx, tenant, lease, durable.Options{
				Create: true, Apply: n.apply, Snapshot: n.snapshot, Restore: n.restore,
			})
			return n, err
		},
		Close: func(n *notebook) error { return n.log.Close() },
		Erase: r.Store().Erase,
	})
	if err != nil {
		return err
	}

	// Any replica accepts any request and forwards it to the tenant's owner.
	mux, tenant := http.NewServeMux(), fleet.PathValue("tenant")
	mux.Handle("PUT /notes/{tenant}/{id}", f.Handle(tenant, putNote))
	mux.Handle("GET /notes/{tenant}", f.Handle(tenant, listNotes))
	mux.Handle("DELETE /notes/{tenant}", f.HandleDelete(tenant))
	return r.Serve(ctx, mux)
}
