package tenure_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"example.com/tenure/auth"
	"example.com/tenure/client"
	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/metrics"
	"example.com/tenure/slogadapter"
)

type counter struct {
	log *durable.Log
	ids map[string]bool // of the requests that were counted
}

func openCounter(ctx context.Context, store *durable.Store, tenant string, lease *holder.Lease) (c *counter, err error) {
	if ok, err := accountExists(ctx, tenant); !ok {
		return nil, cmp.Or(err, fleet.ErrNoTenant)
	}
	c = &counter{ids: map[string]bool{}}
	c.log, err = store.Open(ctx, tenant, lease, durable.Options{
		Create:   true,
		Apply:    func(_ uint64, id []byte) error { c.ids[string(id)] = true; return nil },
		Restore:  func(r io.Reader) error { return gob.NewDecoder(r).Decode(&c.ids) },
		Snapshot: func() (io.Reader, error) { b := new(bytes.Buffer); return b, gob.NewEncoder(b).Encode(c.ids) },
	})
	return c, err
}

func increment(w http.ResponseWriter, r *http.Request, c *counter) error {
	if _, err := c.log.Append(r.Context(), []byte(r.PathValue("id"))); err != nil {
		return err
	}
	return c.log.Read(r.Context(), func(uint64) error {
		_, err := fmt.Fprintln(w, len(c.ids))
		return err
	})
}

// Replace this with a query of your account database.
func accountExists(_ context.Context, tenant string) (bool, error) {
	return strings.HasPrefix(tenant, "team-"), nil
}

func serveCounters(ctx context.Context, replica string, listener net.Listener, nodes []string) error {
	credentials, err := auth.Files("counters.crt", "counters.key", "ca.crt")
	if err != nil {
		return err
	}
	tls := &auth.TLS{
		Credentials:   credentials,
		AllowPrefixes: map[string][]auth.Rule{"counters": {{Role: auth.Lease, Prefix: "counters/"}}},
	}
	cluster, err := client.Dial(client.Config{Addrs: nodes, TLS: tls})
	if err != nil {
		return err
	}
	defer cluster.Close()

	backend := durable.Dir("data")
	if err := durable.Probe(ctx, backend); err != nil {
		return err
	}
	store := durable.New(backend)

	joining, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	f, err := fleet.Join(joining, fleet.Config[*counter]{
		Name: "counters", Cluster: cluster, Replica: replica, Addr: listener.Addr().String(),
		TLS: tls, Logger: slogadapter.New(slog.Default()),
		Tenants: fleet.OnDemand(fleet.Demand{Exists: accountExists}),
		Open: func(ctx context.Context, tenant string, lease *holder.Lease) (*counter, error) {
			return openCounter(ctx, store, tenant, lease)
		},
		Close: func(c *counter) error { return c.log.Close() },
		Erase: store.Erase,
	})
	if err != nil {
		return err
	}

	prometheus.MustRegister(metrics.Collect(f))
	mux, tenant := http.NewServeMux(), fleet.PathValue("tenant")
	mux.Handle("GET /metrics", promhttp.Handler())
	mux.Handle("PUT /counters/{tenant}/{id}", f.Handle(tenant, increment))
	mux.Handle("DELETE /counters/{tenant}", f.HandleDelete(tenant))
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(f.Listener(listener)) }()
	select {
	case <-ctx.Done():
	case err = <-failed:
	}
	ctx, cancel = context.WithTimeout(context.Background(), 55*time.Second)
	defer cancel()
	return errors.Join(err, f.Drain(ctx), server.Shutdown(ctx), f.Close())
}

// A fleet of counters on a separate lease cluster, as in docs/operations/standalone.md.
func Example_standalone() {
	replica, addr, nodes := os.Args[1], os.Args[2], strings.Split(os.Args[3], ",")
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	listener, err := net.Listen("tcp", addr)
	if err == nil {
		err = serveCounters(ctx, replica, listener, nodes)
	}
	if err != nil {
		log.Fatal(err)
	}
}
