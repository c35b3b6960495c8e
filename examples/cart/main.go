// Command cart is a replica of a shopping cart service. The replicas are identical and embed their
// own lease cluster. Each cart lives in the memory of one replica, and the others forward to it.
//
//	POST /CART/ITEM   adds an item
//	GET /CART         returns the items, one per line
//	GET /-/ready      is the readiness probe
//
// Without flags it runs alone. With -seeds, run "tenure init" once. Across hosts, it also needs
// -tls or -insecure. With -stale-reads it has a bug, which the first run in
// docs/guides/fault-testing.md finds.
package main

import (
	"context"
	"log"
	"net/http"

	"example.com/tenure/fleet"
	"example.com/tenure/service"
)

func main() {
	if err := run(service.SignalContext()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	replica, err := service.Start(ctx, "cart", options())
	if err != nil {
		return err
	}
	defer replica.Close()
	s := &shop{store: replica.Store()}
	carts, err := service.Join(ctx, replica, fleet.Config[*cart]{
		Tenants: fleet.OnDemand(fleet.Demand{}), Open: s.open, Close: (*cart).close,
	})
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.Handle("POST /{cart}/{item}", carts.Handle(fleet.PathValue("cart"), add))
	mux.Handle("GET /{cart}", s.shortcut(carts.Handle(fleet.PathValue("cart"), list)))
	mux.HandleFunc("GET /-/ready", func(w http.ResponseWriter, _ *http.Request) {
		if err := replica.Ready(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	return replica.Serve(ctx, mux)
}
