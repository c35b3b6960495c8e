package differential_test

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/fleet/httpproxy"
)

// A mortalStore stops renewing the leases of a replica that has crashed.
type mortalStore struct {
	*holdertest.Store
	dead atomic.Bool
	end  context.Context
}

func (s *mortalStore) Renew(ctx context.Context, r tenure.RenewRequest) []tenure.Result {
	if s.dead.Load() {
		<-s.end.Done()
	}
	return s.Store.Renew(ctx, r)
}

// startFleet starts the tenant's owner, its heir in a move or a crash, and another replica if the client needs one.
func (w *world) startFleet() string {
	ctx, store := w.t.Context(), holdertest.NewStore(tenure.MonotonicClock())
	wait, via := w.get("wait"), cmp.Or(w.get("via"), "owner")
	moves := wait == "move" || wait == "crash" || wait == "later"
	if wait == "crash" && via == "owner" {
		via = "heir"
	} else if !moves && via == "heir" {
		via = "other"
	}
	mortal := &mortalStore{Store: store, end: ctx}
	owner, server := w.join("owner", mortal, via)
	occupy := func(d time.Duration) {
		owner.Do(ctx, "ann", func(context.Context, int) error {
			time.Sleep(d)
			w.endPause()
			return nil
		})
	}
	if wait != "open" {
		occupy(0)
	}
	if via == "other" {
		w.join("other", store, via)
		must(0, fleet.Cordon(ctx, store, "svc", "other"))
	}
	at := func(ms time.Duration, do func()) { time.AfterFunc(time.Until(w.began)+ms*time.Millisecond, do) }
	if moves {
		heir, _ := w.join("heir", store, via)
		at(0, func() { // This call ends the pause after a crash, even if the client's request never arrives.
			for wait == "crash" && ctx.Err() == nil && heir.Do(ctx, "ann", func(context.Context, int) error { return nil }) != nil {
				time.Sleep(200 * time.Millisecond)
			}
		})
	}
	cordon := func() { fleet.Cordon(ctx, store, "svc", "owner") }
	switch wait {
	case "queue":
		at(-100, func() { occupy(900 * time.Millisecond) })
	case "move":
		at(-2000, func() { occupy(9 * time.Second) })
		at(-1900, cordon)
	case "crash":
		at(-100, func() {
			mortal.dead.Store(true)
			server.Close()
		})
	case "later":
		at(200, cordon)
	}
	return via
}

// join starts a replica. The client contacts the one that via names.
func (w *world) join(name string, cluster fleet.Cluster, via string) (*fleet.Fleet[int], *http.Server) {
	dial := func(ctx context.Context, _, addr string) (net.Conn, error) {
		conn, err := w.host.Dial(ctx, addr)
		if err != nil || !w.has("tls=mutual") {
			return conn, err
		}
		return newQueuedConn(w.t.Context(), conn), nil
	}
	logger := hclog.NewNullLogger()
	if name == via && w.has("client=leaves") {
		logger = hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: warningLog{w}})
	}
	cfg := fleet.Config[int]{
		Name: "svc", Cluster: cluster, Replica: name, Addr: name + ":80", Clock: tenure.MonotonicClock(), Logger: logger,
		Transport: &http.Transport{DialContext: dial}, Tenants: fleet.OnDemand(fleet.Demand{Idle: time.Hour}),
		Open: func(context.Context, string, *holder.Lease) (int, error) {
			if w.has("wait=open") {
				time.Sleep(3 * time.Second)
			}
			w.endPause()
			return 0, nil
		},
	}
	if w.has("wait=queue") {
		cfg.MaxRunning = 1
	}
	if w.has("tls=mutual") && !w.has("fleet=bare") { // Mutual TLS needs Listener.
		cfg.TLS = &auth.TLS{Credentials: w.keys}
	}
	build := httpproxy.Build("arch.same")
	if w.has("fleet=builds") {
		build = httpproxy.Build("arch." + name)
	}
	httpproxy.OwnBuild = func() httpproxy.Build { return build }
	f := must(fleet.Join(w.t.Context(), cfg))
	w.t.Cleanup(func() { f.Close() })

	inner := insideHandle(w.chain("in", true, http.HandlerFunc(w.script)))
	handle := f.Handle(func(*http.Request) string { return "ann" }, func(rw http.ResponseWriter, r *http.Request, _ int) error {
		inner.ServeHTTP(rw, r)
		return nil
	})
	routes := w.routes(name == via, w.aroundHandle(handle))
	switch w.get("fleet") {
	case "bare":
		return f, w.serve(name, unchanged, routes, 0)
	case "nowrap":
		return f, w.serve(name, f.Listener, routes, 0)
	}
	return f, w.serve(name, f.Listener, f.Wrap(routes), 0) // as in package service
}

func (w *world) endPause() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.has("wait=later") {
		w.pause = max(time.Since(w.began), 0)
	}
}

// A warningLog notes what a replica logs after the client has left.
type warningLog struct{ world *world }

func (l warningLog) Write(line []byte) (int, error) {
	if time.Since(l.world.began) >= leaveAfter {
		l.world.note("warnings", string(line))
	}
	return len(line), nil
}
