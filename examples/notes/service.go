package main

import (
	"context"
	"errors"
	"net/http"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// serve runs one replica of the service until ctx is cancelled.
func serve(ctx context.Context, r replica, store *durable.Store) error {
	f, err := fleet.Join(ctx, fleet.Config[*notebook]{
		Name: "notes", Cluster: r.node, Replica: r.id, Addr: r.listener.Addr().String(),
		TLS: r.tls, Transport: r.transport, TTL: r.ttl, Logger: r.logger,
		Tenants: fleet.OnDemand(fleet.Demand{Idle: r.idle, MaxOpen: 10_000}),
		Open: func(ctx context.Context, tenant string, lease *holder.Lease) (n *notebook, err error) {
			n = &notebook{epoch: lease.Epoch(), notes: map[string]string{}}
			n.log, err = store.Open(ctx, tenant, lease, durable.Options{
				Create: true, Apply: n.apply, Snapshot: n.snapshot, Restore: n.restore,
			})
			return n, err
		},
		Close: func(n *notebook) error { return n.log.Close() },
		Erase: store.Erase,
	})
	if err != nil {
		return err
	}

	// Any replica accepts any request and forwards it to the tenant's owner.
	mux, tenant := http.NewServeMux(), fleet.PathValue("tenant")
	mux.Handle("PUT /notes/{tenant}/{id}", f.Handle(tenant, putNote))
	mux.Handle("GET /notes/{tenant}", f.Handle(tenant, listNotes))
	mux.Handle("DELETE /notes/{tenant}", f.HandleDelete(tenant))
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(f.Listener(r.listener)) }()
	select {
	case <-ctx.Done():
	case err = <-failed:
	case <-r.node.Done():
		return errors.Join(r.node.Err(), server.Close(), f.Close())
	}

	// Hand the tenants over before the server stops.
	ctx, cancel := context.WithTimeout(context.Background(), 25*time.Second)
	defer cancel()
	return errors.Join(err, f.Drain(ctx), server.Shutdown(ctx), f.Close())
}
