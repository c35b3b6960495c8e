package main

import (
	"context"
	"log/slog"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/remote/postgres"
	"example.com/tenure/fleet"
	"example.com/tenure/metrics"
	"example.com/tenure/service"
	"example.com/tenure/slogadapter"
)

// serve runs one replica until ctx is cancelled. It replaces http.ListenAndServe.
func (a *app) serve(ctx context.Context) error {
	replica, err := service.Start(ctx, "orders", &service.Options{
		Seeds: []string{a.seeds}, NodeListen: a.listen, HTTP: a.httpAddr, Data: a.dataDir, Insecure: a.insecure,
		Advertise: a.httpAdvertise, NodeAdvertise: a.advertise, TTL: a.ttl,
		AutoRecover: true, Store: a.storeURL, Schemes: durable.Schemes{"postgres": postgres.Open, "postgresql": postgres.Open},
		ShutdownDelay: 3 * time.Second, Logger: slogadapter.New(slog.Default()),
	})
	if err != nil {
		return err
	}
	defer replica.Close()
	accounts, err := service.Join(ctx, replica, fleet.Config[*account]{Tenants: fleet.OnDemand(fleet.Demand{}), Open: a.open})
	if err != nil {
		return err
	}
	a.registry.MustRegister(metrics.Collect(replica))
	mux := a.routes(replica.Ready)
	mux.Handle("POST /{account}/{item}", accounts.Handle(fleet.PathValue("account"), a.add))
	mux.Handle("GET /{account}", accounts.Handle(fleet.PathValue("account"), a.list))
	return replica.Serve(ctx, mux)
}
