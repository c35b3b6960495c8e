package fleet_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/client"
	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// serve counts each tenant's visits until ctx is cancelled. Any replica accepts any
// request. The caller listens first, so the fleet never advertises another process's port.
func serve(ctx context.Context, cluster fleet.Cluster, id string, listener net.Listener, dir string) error {
	store := durable.New(durable.Dir(dir)) // fences old owners, and accepts any tenant name
	f, err := fleet.Join(ctx, fleet.Config[*durable.Log]{
		Name: "visits", Cluster: cluster, Replica: id, Addr: listener.Addr().String(),
		Tenants: fleet.Fixed("ann", "./ann", "../bob"), Logger: hclog.New(&hclog.LoggerOptions{Level: hclog.Warn}),
		Open: func(ctx context.Context, tenant string, lease *holder.Lease) (*durable.Log, error) {
			return store.Open(ctx, tenant, lease, durable.Options{ // the sequence number is the only state
				Create:   true,
				Apply:    func(uint64, []byte) error { return nil },
				Restore:  func(io.Reader) error { return nil },
				Snapshot: func() (io.Reader, error) { return strings.NewReader(""), nil },
			})
		},
		Close: (*durable.Log).Close,
	})
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.Handle("POST /visits/{tenant}", f.Handle(fleet.PathValue("tenant"), func(w http.ResponseWriter, r *http.Request, visits *durable.Log) error {
		count, err := visits.Append(r.Context(), nil)
		if err == nil {
			_, err = fmt.Fprint(w, count)
		}
		return err
	}))
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(f.Listener(listener)) }()
	select {
	case <-ctx.Done():
	case err = <-failed:
	}
	ctx, cancel := context.WithTimeout(context.Background(), 55*time.Second)
	defer cancel()
	return errors.Join(err, f.Drain(ctx), server.Shutdown(ctx), f.Close())
}

// One replica with a fixed list of tenants, on an in-memory lease store.
// examples/notes is a complete service with an embedded node and on-demand tenants.
func Example() {
	dir, err := os.MkdirTemp("", "visits-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		for _, tenant := range []string{"ann", "ann", "./ann", "../bob"} {
			count, err := visit(listener.Addr(), tenant)
			fmt.Println(tenant, count, err)
		}
	}()
	fmt.Println(serve(ctx, holdertest.NewStore(nil), "r1", listener, dir))
	// Output:
	// ann 1 <nil>
	// ann 2 <nil>
	// ./ann 1 <nil>
	// ../bob 1 <nil>
	// <nil>
}

// visit retries while a new fleet is still assigning its tenants.
func visit(addr net.Addr, tenant string) (string, error) {
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		response, err := http.Post(fmt.Sprintf("http://%s/visits/%s", addr, url.PathEscape(tenant)), "", nil)
		if err != nil {
			return "", err
		}
		body, err := io.ReadAll(response.Body)
		response.Body.Close()
		if response.StatusCode == http.StatusOK || time.Now().After(deadline) {
			return string(body), err
		}
	}
}

// The main function of a service that is a client of a separate lease cluster.
func Example_main() {
	id := flag.String("id", "r1", "name of this replica")
	addr := flag.String("http", "127.0.0.1:8001", "HOST:PORT, as the other replicas reach it")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	listener, err := net.Listen("tcp", *addr)
	if err != nil {
		log.Fatal(err)
	}
	cluster, err := client.Dial(client.Config{Addrs: []string{"127.0.0.1:7400"}})
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()
	if err := serve(ctx, cluster, *id, listener, "data"); err != nil {
		log.Fatal(err)
	}
}
