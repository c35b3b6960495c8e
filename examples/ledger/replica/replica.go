// Package replica is one process of a service that keeps tenants' ledgers: an
// embedded node of the lease cluster, the ledgers that its fleet gives this
// process to serve, and an HTTP API.
package replica

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"example.com/tenure"
	"example.com/tenure/examples/ledger/store"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/node"
)

const fleetName = "ledger"

// A Replica is a running process of the service.
type Replica struct {
	id     string
	node   *node.Node
	fleet  *fleet.Fleet[*ledger]
	server *http.Server
	served chan error // what the server ended with
}

// A ledger is a tenant's, as long as this replica serves the tenant.
type ledger struct {
	*store.Ledger
	tenant string
	lease  *holder.Lease
}

// Open starts a replica. In a new fleet it returns when all replicas have been
// started. Close stops it.
func Open(ctx context.Context, cfg Config) (*Replica, error) {
	cfg, err := cfg.validate()
	if err != nil {
		return nil, err
	}
	public, _ := peer(cfg.Peers, cfg.ID)
	listener, err := net.Listen("tcp", cmp.Or(cfg.HTTP, public.HTTP))
	if err != nil {
		return nil, fmt.Errorf("listen for the API: %w", err)
	}
	n, err := node.Open(ctx, cfg.node())
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start the node: %w", err), listener.Close())
	}
	ledgers, err := openStore(ctx, n, cfg)
	if err != nil {
		return nil, errors.Join(err, n.Close(), listener.Close())
	}
	self := cfg.network()
	f, err := fleet.Join(ctx, fleet.Config[*ledger]{
		Name: fleetName, Cluster: n, Replica: cfg.ID, Addr: public.HTTP, Tenants: fleet.Fixed(Tenants(cfg.Tenants)...),
		Open: func(ctx context.Context, tenant string, lease *holder.Lease) (*ledger, error) {
			l, err := ledgers.open(ctx, tenant, lease)
			return &ledger{l, tenant, lease}, err
		},
		Close: func(l *ledger) error { return l.Close() },
		TTL:   cfg.TTL, Margin: cfg.Margin, Quiet: cfg.Quiet, Logger: cfg.Logger.Named("fleet"),
		Transport: &http.Transport{MaxIdleConnsPerHost: 64, DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			return self.Dial(ctx, addr)
		}},
	})
	if err != nil {
		return nil, errors.Join(err, n.Close(), listener.Close())
	}
	r := &Replica{id: cfg.ID, node: n, fleet: f, served: make(chan error, 1)}
	mux := http.NewServeMux()
	mux.Handle("POST /tenants/{tenant}/entries", f.Handle(fleet.PathValue("tenant"), r.append))
	mux.Handle("GET /tenants/{tenant}/entries", f.Handle(fleet.PathValue("tenant"), r.entries))
	mux.HandleFunc("DELETE /tenants/{tenant}/entries", r.delete)
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) { answer(w, http.StatusOK, f.Status()) })
	r.server = &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	go func() { r.served <- r.server.Serve(f.Listener(listener)) }()
	return r, nil
}

// Done is closed when the node has failed or was closed; Err says why. A
// replica without its node can do nothing but be closed.
func (r *Replica) Done() <-chan struct{} { return r.node.Done() }

// Err returns why the node stopped, or nil.
func (r *Replica) Err() error { return r.node.Err() }

// Status returns what the replica knows of its fleet.
func (r *Replica) Status() fleet.Status { return r.fleet.Status() }

// Close hands the tenants over, finishes what is under way, and stops the
// replica.
func (r *Replica) Close(ctx context.Context) error {
	err := r.fleet.Drain(ctx)
	if e := r.server.Shutdown(ctx); e != nil {
		err = errors.Join(err, e, r.server.Close())
	}
	<-r.served
	return errors.Join(err, r.fleet.Close(), r.node.Close())
}

// An Append is the body of POST /tenants/{tenant}/entries.
type Append struct {
	ID   string `json:"id"` // the writer's own name for the entry: a retry has the same
	Text string `json:"text"`
}

// An Acknowledgement says that an entry is in the ledger for good.
type Acknowledgement struct {
	Seq     uint64 `json:"seq"`     // its place
	Epoch   uint64 `json:"epoch"`   // of the tenure that wrote it
	Replica string `json:"replica"` // that acknowledged it
}

func (r *Replica) append(w http.ResponseWriter, req *http.Request, l *ledger) error {
	var body Append
	decoder := json.NewDecoder(http.MaxBytesReader(w, req.Body, 1<<20))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&body); err != nil {
		return answer(w, http.StatusBadRequest, map[string]string{"error": "invalid", "message": "the body: " + err.Error()})
	}
	entry, err := l.Append(req.Context(), body.ID, body.Text)
	var conflict *store.ConflictError
	switch {
	case errors.As(err, &conflict):
		return answer(w, http.StatusConflict, map[string]string{"error": "conflict", "message": err.Error()})
	case errors.Is(err, tenure.ErrInvalid):
		return answer(w, http.StatusBadRequest, map[string]string{"error": "invalid", "message": err.Error()})
	case err != nil:
		return err
	}
	return answer(w, http.StatusOK, Acknowledgement{Seq: entry.Seq, Epoch: entry.Epoch, Replica: r.id})
}

// A Reading is the answer to GET /tenants/{tenant}/entries.
type Reading struct {
	Tenant  string        `json:"tenant"`
	Epoch   uint64        `json:"epoch"` // of the tenure that answered
	Replica string        `json:"replica"`
	Entries []store.Entry `json:"entries"`
}

func (r *Replica) entries(w http.ResponseWriter, req *http.Request, l *ledger) error {
	entries, err := l.Entries(req.Context())
	if err != nil {
		return err
	}
	return answer(w, http.StatusOK, Reading{Tenant: l.tenant, Epoch: l.lease.Epoch(), Replica: r.id, Entries: entries})
}

func answer(w http.ResponseWriter, status int, content any) error {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	return json.NewEncoder(w).Encode(content)
}
