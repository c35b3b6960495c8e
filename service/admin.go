package service

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime/pprof"
	"runtime/trace"
	"strconv"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/internal/member"
	"example.com/tenure/internal/settings"
)

// serveAdmin starts the server for probes, metrics and profiles.
func (r *Replica) serveAdmin(l net.Listener) {
	mux := http.NewServeMux()
	// No shared fault makes a replica dead or unready: a restart would not help, and
	// the load balancer would lose all replicas together.
	mux.HandleFunc("GET /livez", r.serveLiveness)
	mux.HandleFunc("GET /readyz", r.serveReadiness)
	mux.HandleFunc("GET /metrics", r.serveMetrics)
	mux.HandleFunc("GET /debug/pprof/{name...}", serveProfile)
	r.admin = &http.Server{
		Handler: mux, ReadHeaderTimeout: headerTimeout, IdleTimeout: 5 * time.Minute,
		ErrorLog: r.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Warn}),
	}
	r.idle.track(r.admin, func(net.Addr) bool { return false })
	r.background.Go(func() { r.fail(fmt.Errorf("serve --admin: %w", r.admin.Serve(l))) })
}

// checkMember passes before the member has opened.
func (r *Replica) checkMember(check func(member.Role) error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.member == nil {
		return nil
	}
	return check(r.member)
}

func (r *Replica) serveLiveness(w http.ResponseWriter, _ *http.Request) {
	if err := r.checkMember(member.Role.Alive); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "alive")
}

func (r *Replica) setUnready(reason string) { r.unready.Store(&reason) }

// Ready returns nil while the replica should get requests, and otherwise the reason. It is
// the result of /readyz, for a program that has its own readiness probe. It does no I/O.
func (r *Replica) Ready() error {
	if err := r.checkMember(member.Role.Alive); err != nil {
		return err
	}
	if reason := r.unready.Load(); reason != nil {
		return errors.New(*reason)
	}
	return r.checkMember(member.Role.CheckFollowed)
}

func (r *Replica) serveReadiness(w http.ResponseWriter, _ *http.Request) {
	if err := r.Ready(); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ready")
}

// AddMetrics adds series to /metrics. write must produce Prometheus text format, with
// names of its own, and can be called concurrently.
func (r *Replica) AddMetrics(write func(io.Writer) error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.metrics = append(r.metrics, write)
}

// WriteMetrics writes the series of /metrics: those of the node, the fleet, the store and
// [Replica.AddMetrics]. Pass the replica to metrics.Collect to add them to the program's
// own registry, and do not also register its fleet or its store.
func (r *Replica) WriteMetrics(w io.Writer) error {
	r.mu.Lock()
	sources := r.metrics
	r.mu.Unlock()
	for _, write := range sources {
		if err := write(w); err != nil {
			return err
		}
	}
	return nil
}

func (r *Replica) serveMetrics(w http.ResponseWriter, _ *http.Request) {
	var text bytes.Buffer
	if err := r.WriteMetrics(&text); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	_, _ = text.WriteTo(w) // the scraper reports a broken response
}

// serveProfile serves what 'go tool pprof' and 'go tool trace' request. Importing
// net/http/pprof would also publish the profiles on the program's default mux.
func serveProfile(w http.ResponseWriter, req *http.Request) {
	if !settings.IsLoopback(req.RemoteAddr) {
		http.Error(w, "profiles are served only over loopback; use port forwarding", http.StatusForbidden)
		return
	}
	seconds, err := strconv.ParseUint(cmp.Or(req.FormValue("seconds"), "30"), 10, 16)
	if err != nil {
		http.Error(w, "seconds must be a whole number up to 65535", http.StatusBadRequest)
		return
	}
	record := func(start func(io.Writer) error, stop func()) {
		if err := start(w); err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
			return
		}
		defer stop()
		sleep(req.Context(), time.Duration(seconds)*time.Second)
	}
	switch name := req.PathValue("name"); {
	case name == "profile":
		record(pprof.StartCPUProfile, pprof.StopCPUProfile)
	case name == "trace":
		record(trace.Start, trace.Stop)
	case pprof.Lookup(name) != nil:
		debug, _ := strconv.Atoi(req.FormValue("debug"))
		_ = pprof.Lookup(name).WriteTo(w, debug) // the client reports a broken response
	default:
		http.Error(w, "append profile, trace, heap, allocs, goroutine, block or mutex to /debug/pprof/", http.StatusNotFound)
	}
}
