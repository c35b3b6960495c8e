// Command orders is a service with its own flags, logger, metrics and PostgreSQL tables. Tenure
// lets it cache each account's items in the memory of one replica.
//
//	POST /ACCOUNT/ITEM   adds an item
//	GET /ACCOUNT         returns the items, one per line
//
// Create the tables of schema.sql first. replica.go has the code that Tenure adds. The service
// checks the epoch in its own statements, as the section "SQL" of docs/guides/fencing.md explains.
package main

import (
	"context"
	"database/sql"
	"flag"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// An app is the running service.
type app struct {
	dbURL, storeURL   string
	httpAddr, dataDir string
	seeds, listen     string
	insecure          bool

	httpAdvertise, advertise string
	ttl                      time.Duration

	db       *sql.DB
	registry *prometheus.Registry
}

func main() {
	a := new(app)
	flag.StringVar(&a.dbURL, "db", "", "PostgreSQL URL of the service's tables")
	flag.StringVar(&a.storeURL, "store", "", "PostgreSQL URL for Tenure's tables, such as that of -db with ?schema=tenure")
	flag.StringVar(&a.httpAddr, "http", "127.0.0.1:8001", "address for clients and forwarded requests")
	flag.StringVar(&a.seeds, "seeds", "127.0.0.1:7501", "addresses of any replicas, as HOST:PORT,...")
	flag.StringVar(&a.listen, "listen", "", "address for the other replicas (default from -seeds)")
	flag.StringVar(&a.dataDir, "data", "orders-data", "directory of this replica")
	flag.BoolVar(&a.insecure, "insecure", false, "allow addresses beyond loopback, without TLS")
	flag.StringVar(&a.httpAdvertise, "http-advertise", "", "address at which the other replicas reach -http (default from -http)")
	flag.StringVar(&a.advertise, "advertise", "", "address at which the other replicas reach -listen (default from -listen)")
	flag.DurationVar(&a.ttl, "ttl", 0, "duration of a lease (default 10s)")
	flag.Parse()
	if a.dbURL == "" || a.storeURL == "" || flag.NArg() > 0 {
		slog.Error("set -db and -store, and no arguments; see -help")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := a.run(ctx); err != nil {
		slog.Error("exiting", "error", err)
		os.Exit(1)
	}
}

func (a *app) run(ctx context.Context) (err error) {
	a.db, err = sql.Open("pgx", a.dbURL)
	if err != nil {
		return err
	}
	defer a.db.Close()
	a.db.SetMaxOpenConns(16)
	a.registry = prometheus.NewRegistry()
	return a.serve(ctx)
}

// routes returns a router with the service's probe and metrics.
func (a *app) routes(ready func() error) *http.ServeMux {
	mux := http.NewServeMux()
	mux.Handle("GET /-/metrics", promhttp.HandlerFor(a.registry, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /-/ready", func(w http.ResponseWriter, _ *http.Request) {
		if err := ready(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ready\n") // the client may have left
	})
	return mux
}
