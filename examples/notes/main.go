// Command notes is a multi-tenant service with on-demand tenants, durable state and
// deletion. Each replica embeds a node of the lease cluster. Start reading at serve.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/node"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal exits immediately
	if err := run(ctx, os.Args[1:], node.TCP()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, args []string, network node.Network) error {
	s, err := parseFlags(args)
	if err != nil {
		return err
	}
	backend, err := openBackend(s.store)
	if err != nil {
		return err
	}
	if err := durable.Probe(ctx, backend); err != nil {
		return err
	}
	r, err := openReplica(ctx, s, network)
	if err != nil {
		return err
	}
	defer r.listener.Close()
	store := durable.New(backend)
	go sweepHourly(ctx, store)
	log.Printf("%s is listening on %s: PUT /notes/TENANT/ID, GET or DELETE /notes/TENANT", r.id, r.listener.Addr())
	return errors.Join(serve(ctx, r, store), r.closeNode("notes"))
}

// sweepHourly removes what crashed or paused replicas left in the store.
func sweepHourly(ctx context.Context, store *durable.Store) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Hour):
			if err := store.Sweep(ctx); err != nil {
				log.Print(err)
			}
		}
	}
}
