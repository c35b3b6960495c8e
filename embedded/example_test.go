package embedded_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"

	"example.com/tenure/auth"
	"example.com/tenure/embedded"
	"example.com/tenure/holder"
	"example.com/tenure/node"
	"example.com/tenure/slogadapter"
)

func config(id string) embedded.Config {
	return embedded.Config{Node: node.Config{
		ID:     id, // r1, r2 or r3
		Listen: ":7501",
		Dir:    "/var/lib/myservice/tenure",
		Peers: []node.Peer{
			{ID: "r1", Addr: "r1.internal:7501"},
			{ID: "r2", Addr: "r2.internal:7501"},
			{ID: "r3", Addr: "r3.internal:7501"},
		},
		Logger: slogadapter.New(slog.Default()),
	}}
}

func serve(ctx context.Context, id string, write func(ctx context.Context, epoch uint64) error) error {
	r, err := embedded.Open(ctx, config(id)) // this process is a node of the lease cluster
	if err != nil {
		return err
	}
	defer r.Close() // releases its leases

	lease, err := r.Holder().AcquireWait(ctx, "tenant-42") // or Acquire, which does not wait
	if err != nil {
		return err
	}
	return lease.Do(ctx, func(ctx context.Context) error { // checks the lease before and after
		return write(ctx, lease.Epoch())
	})
}

// Each of three replicas runs this, with its own ID.
func Example() {
	err := serve(context.Background(), "r1", func(_ context.Context, epoch uint64) error {
		_, err := fmt.Println("writing under epoch", epoch)
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
}

func remove(ctx context.Context, h *holder.Holder, key string) error {
	lease, err := h.AcquireWait(ctx, key)
	if err != nil {
		return err
	}
	defer lease.Release(context.WithoutCancel(ctx)) // the next waiter gets the key immediately
	_, err = lease.Forget(ctx)                      // the data of this and all earlier epochs is dead
	return err
}

func ExampleReplica_Holder() {
	ctx := context.Background()
	r, err := embedded.Open(ctx, config("r1"))
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()
	if err := remove(ctx, r.Holder(), "tenant-42"); err != nil {
		log.Print(err)
	}
}

func join(ctx context.Context, secure *auth.TLS) (*embedded.Replica, error) {
	return embedded.Open(ctx, embedded.Config{
		Voters: &embedded.Voters{Name: "notes", Seeds: []string{"notes-peers:7400"}},
		Node:   node.Config{Dir: "/data", TLS: secure},
	})
}

// Every replica runs this code. An operator runs 'tenure init' once.
func ExampleVoters() {
	files, err := auth.Files("node.crt", "node.key", "ca.crt")
	if err != nil {
		log.Fatal(err)
	}
	r, err := join(context.Background(), &auth.TLS{Credentials: files})
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()
	fmt.Println(r.Ready())
}
