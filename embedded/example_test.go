package embedded_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"example.com/tenure/auth"
	"example.com/tenure/embedded"
	"example.com/tenure/holder"
	"example.com/tenure/metrics"
	"example.com/tenure/node"
	"example.com/tenure/slogadapter"
)

func serve(ctx context.Context, secure *auth.TLS, write func(ctx context.Context, epoch uint64) error) error {
	r, err := embedded.Open(ctx, embedded.Config{
		Voters: &embedded.Voters{Name: "notes", Seeds: []string{"notes-peers:7400"}},
		Node:   node.Config{Dir: "/data", TLS: secure},
	})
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

// Every replica runs this code. An operator runs 'tenure init' once.
func Example() {
	files, err := auth.Files("node.crt", "node.key", "ca.crt")
	if err != nil {
		log.Fatal(err)
	}
	err = serve(context.Background(), &auth.TLS{Credentials: files}, func(_ context.Context, epoch uint64) error {
		_, err := fmt.Println("writing under epoch", epoch)
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
}

// Three fixed servers can list each other instead of using Voters. Each has the same Peers,
// and its own ID and directory, which it keeps across restarts. An operator runs
// 'tenure init' once. For production, also set TLS.
func Example_fixedVoters() {
	r, err := embedded.Open(context.Background(), embedded.Config{Node: node.Config{
		ID:     "r1", // r1, r2 or r3
		Listen: ":7501",
		Dir:    "/var/lib/myservice/tenure",
		Peers: []node.Peer{
			{ID: "r1", Addr: "r1.internal:7501"},
			{ID: "r2", Addr: "r2.internal:7501"},
			{ID: "r3", Addr: "r3.internal:7501"},
		},
		ManualBootstrap: true,
		Logger:          slogadapter.New(slog.Default()),
	}})
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()
	fmt.Println(r.Ready())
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
	r, err := embedded.Open(ctx, embedded.Config{Voters: &embedded.Voters{Name: "notes"}}) // runs alone
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()
	if err := remove(ctx, r.Holder(), "tenant-42"); err != nil {
		log.Print(err)
	}
}

// A program adds the replica to its own metrics and to its own administration pages.
func ExampleReplica_StatusPage() {
	var r *embedded.Replica                          // from embedded.Open
	var requireLogin func(http.Handler) http.Handler // the program's middleware

	prometheus.MustRegister(metrics.Collect(r))
	mux := http.NewServeMux()
	mux.Handle("/admin/tenure/", requireLogin(r.StatusPage()))
}
