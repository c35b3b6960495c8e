//go:build linux || darwin

package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/fleet/local"
	"example.com/tenure/internal/kernel"
	"example.com/tenure/internal/supervise"
)

// maxCalls limits a tenant's running calls to tenants, and so the depth of a recursion.
const maxCalls = 1024

var errStale = errors.New("the calling tenant is not open at that epoch")

// A familyListener accepts only the application's processes. The mode of the socket's
// directory would also admit the user's other processes.
type familyListener struct{ *net.UnixListener }

func (l familyListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.AcceptUnix()
		if err != nil {
			return nil, err
		}
		if pid := peerProcess(conn); pid != 0 && supervise.IsDescendant(int(pid)) {
			return conn, nil
		}
		_ = conn.Close() // the peer is a stranger, or has exited
	}
}

// peerProcess returns the ID of the process that has dialed conn, or that listens at its other
// end. It returns 0 if that is unknown.
func peerProcess(conn *net.UnixConn) (pid int32) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { // a failure leaves pid at 0
		if peer, err := kernel.PeerProcess(int(fd)); err == nil {
			pid = int32(peer)
		}
	})
	return pid
}

// A hostCall is one call of the application to its host.
type hostCall struct {
	name, target, method string
	body                 []byte
	caller               *tenant // nil outside any tenant
	orders
}

// serveCall is the handler of TENURE_HOST_SOCKET. docs/guides/host.md describes it.
func (h *host) serveCall(w http.ResponseWriter, r *http.Request) {
	select {
	case <-h.joined:
	default: // an application that waited here might never respond to hello
		fail(w, fleet.NotExecuted, &tenure.UnavailableError{Reason: "the host has not joined the fleet yet"})
		return
	}
	c, err := h.parseCall(r)
	if err != nil {
		fail(w, fleet.NotExecuted, err)
		return
	}
	ctx := context.Background() // the target works on after a disconnect, so it must stay open
	if t := c.caller; t != nil && c.name == "reopen" {
		go h.enter(t, fmt.Errorf("the application asked to reopen the tenant (%.200q): %w", c.body, fleet.ErrBroken))
		w.WriteHeader(http.StatusAccepted)
		return
	} else if t != nil {
		if c.name != "sync" { // it cannot recurse, and a fan-out must not fail the tenant's writes
			defer t.calls.Add(-1)
		}
		if c.name != "sync" && t.calls.Add(1) > maxCalls {
			err = &tenure.UnavailableError{Reason: fmt.Sprintf("the tenant has %d calls running; check for a recursion", maxCalls)}
		} else {
			err = h.confirm(t, c.orders)
		}
		if err != nil {
			fail(w, fleet.NotExecuted, err)
			return
		}
		ctx = local.WithInside(context.WithoutCancel(t.life), t.name) // during open, it has that call's turn
	} else {
		ctx = local.WithNested(ctx)
		if h.checking.Load() > 0 { // the caller may be exists
			var end func()
			ctx, end = local.WithTurn(ctx)
			defer end()
		}
	}
	switch {
	case c.name == "call":
		h.callTenant(ctx, w, c)
		return
	case c.name == "create":
		if _, admitting := h.waking.Load(c.target); admitting && c.caller == nil {
			ctx = local.WithArrival(ctx)
		}
		err = h.fleet.Create(ctx, c.target)
	case c.name == "delete" && c.caller != nil && c.caller.name == c.target:
		h.startDeletion(c.caller) // it waits for the caller's requests, which may wait for this call
		w.WriteHeader(http.StatusAccepted)
		return
	case c.name == "delete":
		err = h.fleet.Delete(ctx, c.target)
	}
	if err != nil {
		fail(w, fleet.Unknown, err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

func (h *host) parseCall(r *http.Request) (c hostCall, err error) {
	header := func(name string) string {
		value, bad := url.PathUnescape(r.Header.Get(name))
		if err == nil && (bad != nil || tenure.ValidateKey(value) != nil) {
			err = &tenure.InvalidError{Field: name, Value: fmt.Sprintf("%.64q", r.Header.Get(name)), Bound: "a name that is percent-encoded, not empty, and UTF-8 without control characters"}
		}
		return value
	}
	named := r.Header["Tenure-Tenant"] != nil || r.Header["Tenure-Epoch"] != nil
	switch r.Method + " " + r.URL.Path {
	case "POST /sync", "POST /reopen":
		named = true
	case "POST /call":
		c.target, c.method = header("Tenure-Target"), header("Tenure-Method")
	case "POST /create", "POST /delete":
		c.target = header("Tenure-Target")
	default:
		return c, &tenure.InvalidError{Field: "call", Value: fmt.Sprintf("%.64q", r.Method+" "+r.URL.Path), Bound: "POST to /sync, /call, /create, /delete or /reopen"}
	}
	c.name = r.URL.Path[1:]
	if named {
		open, _ := h.tenures.Load(tenureID{header("Tenure-Tenant"), header("Tenure-Epoch")})
		if c.caller, _ = open.(*tenant); c.caller == nil {
			err = cmp.Or(err, errStale)
		}
	}
	if err == nil && r.Header["Tenure-Then"] != nil {
		err = &tenure.InvalidError{Field: "Tenure-Then", Value: "on a call", Bound: "on a response; call /reopen or /delete instead"}
	}
	if err == nil {
		c.orders, _ = parseOrders(r.Header) // only Tenure-Then fails
		c.body, err = io.ReadAll(io.LimitReader(r.Body, fleet.MaxCallBytes+1))
	}
	return c, err
}

// confirm does for a tenant what precedes a response. Without orders it enters no request,
// so that it never waits for a tenant that is opening or closing.
func (h *host) confirm(t *tenant, o orders) (err error) {
	if o.hasAlarm || o.failing != nil {
		if err := t.schedule.advance(o); err != nil {
			return err
		}
	}
	if (!o.alarm.IsZero() || o.failing != nil) && t.opened.Load() {
		err = h.enter(t, nil)
	} else if t.db != nil {
		err = t.db.Sync(t.life)
	}
	if t.life.Err() != nil || t.lease.AssertHeld() != nil {
		return errStale
	} else if err == nil {
		return nil
	} else if errors.Is(err, fleet.ErrBroken) {
		go h.enter(t, err)
	}
	return &tenure.UnavailableError{Reason: "the calling tenant's state is not confirmed (" + err.Error() + ")"} // as text: it is not the target's error
}

// enter runs an empty request with that result, which makes the fleet record the alarm or
// reopen the tenant. The end of the tenure cancels it, so it wakes no tenant.
func (h *host) enter(t *tenant, result error) error {
	return h.fleet.Do(fleet.Background(local.WithInside(t.life, t.name)), t.name, func(_ context.Context, current *tenant) error {
		if current != t {
			return errStale
		}
		return result
	})
}

// fail responds to a call with an error. An error of another replica has its own outcome.
func fail(w http.ResponseWriter, outcome fleet.Outcome, err error) {
	if remote := (*fleet.CallError)(nil); errors.As(err, &remote) {
		outcome = remote.Outcome
	}
	status := http.StatusInternalServerError
	switch {
	case err == errStale:
		status = http.StatusConflict
	case errors.Is(err, tenure.ErrUnavailable), errors.Is(err, tenure.ErrFenced), errors.Is(err, fleet.ErrClosed), errors.As(err, new(*fleet.ElsewhereError)):
		status = http.StatusServiceUnavailable
	case errors.Is(err, fleet.ErrNoTenant):
		status, outcome = http.StatusNotFound, fleet.NotExecuted
	case errors.Is(err, errors.ErrUnsupported):
		status, outcome = http.StatusNotImplemented, fleet.NotExecuted
	case errors.Is(err, tenure.ErrInvalid) && outcome == fleet.NotExecuted:
		status = http.StatusBadRequest
	}
	w.Header().Set("Tenure-Outcome", map[fleet.Outcome]string{fleet.NotExecuted: "not-executed", fleet.Unknown: "unknown", fleet.Done: "done"}[outcome])
	http.Error(w, err.Error(), status)
}
