package workload

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/jepsen-lite/internal/web"
)

func (s *servant) forwards() bool { return s.cfg.Network != nil && s.cfg.Plan.Forwards() }

func (s *servant) addr() string { return web.Addr(s.cfg.Plan.HostOf(s.cfg.Name)) }

func (s *servant) configureForwarding(cfg *fleet.Config[*tenant]) {
	cfg.Addr = s.addr()
	cfg.Transport = &http.Transport{DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
		if !s.pass() {
			return nil, errDead
		}
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return s.cfg.Network.Dial(ctx, addr)
	}}
}

// serveHTTP serves forwarded requests, and runs a client whose requests this
// replica forwards. The caller cancels ctx and then calls stop.
func (s *servant) serveHTTP(ctx context.Context, f *fleet.Fleet[*tenant]) (stop func()) {
	l, err := s.cfg.Network.Listen(s.addr())
	if err != nil {
		s.note("", err) // the process is dead
		return func() {}
	}
	mux := http.NewServeMux()
	mux.Handle("POST /{tenant}", f.Handle(fleet.PathValue("tenant"), func(_ http.ResponseWriter, _ *http.Request, t *tenant) error {
		if !t.pass() {
			return errDead
		}
		return brokenIfSealed(t.forRequest().write())
	}))
	mux.Handle("DELETE /{tenant}", f.HandleDelete(fleet.PathValue("tenant")))
	stopServer := web.Serve(f.Listener(l), mux)

	var client sync.WaitGroup
	rng := s.clientRand()
	client.Go(func() {
		for s.sleep(between(rng, time.Millisecond, 200*time.Millisecond)) && ctx.Err() == nil {
			switch name := s.anyTenant(rng); {
			case s.onDemand() && !s.calm() && rng.IntN(20) == 0:
				s.delete(name, func() bool { return s.send(ctx, mux, http.MethodDelete, name) })
			case !s.idle(name):
				s.send(ctx, mux, http.MethodPost, name) // the owner records the write
			}
		}
	})
	return func() {
		client.Wait()
		stopServer()
	}
}

// send passes a client's request to h and reports whether it succeeded.
func (s *servant) send(ctx context.Context, h http.Handler, method, name string) (ok bool) {
	defer func() {
		if p := recover(); p != nil && p != http.ErrAbortHandler {
			panic(p)
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, s.ttl())
	defer cancel()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, method, "/"+name, nil))
	return ctx.Err() == nil && w.Code/100 == 2 // a handler need not respond to a cancelled request
}
