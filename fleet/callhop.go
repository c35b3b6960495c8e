package fleet

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/fleet/httpproxy"
	"example.com/tenure/internal/fleet/link"
	"example.com/tenure/internal/fleet/local"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// A typed call crosses the hop as a POST to callPath on a verified connection. The
// query names the call, the body is its argument, and the response is a callReply.
const (
	callPath = "/.tenure-fleet/call/1"
	// callsAttr is the member key parameter of a replica that serves callPath. Any
	// other replica would pass the request to its public routes.
	callsAttr = "calls"
	// maxReplyBytes leaves room for the fields around a result.
	maxReplyBytes = MaxCallBytes + 1024
)

type callReply struct {
	Outcome  Outcome         `json:"outcome"`
	Result   json.RawMessage `json:"result,omitempty"` // present after success
	Error    string          `json:"error,omitempty"`
	Kinds    []string        `json:"kinds,omitempty"`
	Declined bool            `json:"declined,omitempty"`
}

// Calls returns a handler that serves the typed calls of other replicas, and passes
// every other request to next. Make it the outermost handler of the server on
// [Fleet.Listener], as package service does. No public request can make a call.
// [Fleet.Create] and [Fleet.Delete] also need this handler to reach the responsible replica.
func (f *Fleet[T]) Calls(next http.Handler) http.Handler {
	f.setAttr(callsAttr, "1")
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Replicas forward public requests on verified connections too.
		addr, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
		if r.URL.Path != callPath || !f.FromReplica(addr) || f.Forwarded(r) {
			next.ServeHTTP(w, r)
			return
		}
		reply := callReply{Outcome: Done}
		var failure *CallError
		if reply.Result, failure = f.receiveCall(r); failure != nil {
			reply = callReply{Outcome: failure.Outcome, Error: failure.text, Kinds: failure.kinds, Declined: failure.declined}
		}
		_ = json.NewEncoder(w).Encode(reply) // the sender reports a broken response
	})
}

func (f *Fleet[T]) receiveCall(r *http.Request) (result []byte, failure *CallError) {
	ctx, query := r.Context(), r.URL.Query()
	c := invocation{tenant: query.Get("tenant"), method: query.Get("method"), builtin: query.Has("builtin"), received: true}
	var err error
	if c.argument, err = io.ReadAll(http.MaxBytesReader(nil, r.Body, MaxCallBytes)); err != nil {
		return nil, newCallError(c, NotExecuted, fmt.Errorf("read the argument: %w", err))
	}
	if extract := f.cfg.Propagator.Extract; extract != nil {
		ctx = extract(ctx, r.Header)
	}
	if timeout, err := time.ParseDuration(query.Get("timeout")); err == nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	if query.Has("nested") {
		ctx = local.WithNested(ctx)
	}
	if query.Has("background") {
		ctx = Background(ctx)
	}
	if query.Has("turn") {
		var end func()
		ctx, end = local.WithTurn(ctx)
		defer end()
	}
	if !c.builtin {
		return f.invoke(ctx, c)
	}
	if outcome, err := f.invokeBuiltin(ctx, c); err != nil {
		return nil, routeFailure(ctx, c, outcome, err)
	}
	return []byte("{}"), nil
}

type hopKey struct{}

// callTransport returns the connection pool. A request carries its Hop in its context.
func (f *Fleet[T]) callTransport() *http.Transport {
	f.calls.once.Do(func() {
		f.calls.transport = &http.Transport{
			MaxIdleConnsPerHost: 64, IdleConnTimeout: time.Minute, DisableCompression: true,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				to := ctx.Value(hopKey{}).(Hop)
				conn, err := to.Dial(ctx, to.Owner.Addr)
				if addr := httpproxy.ParseAddr(to.Owner.Addr); err == nil && addr.Scheme == "https" {
					conn, err = f.startTLS(ctx, conn, addr.Hostname())
				}
				if err != nil {
					return nil, err
				}
				return link.CloseIfSpare(conn), nil
			},
		}
		context.AfterFunc(f.life, f.calls.transport.CloseIdleConnections)
	})
	return f.calls.transport
}

// startTLS starts the server's own TLS on a verified connection, with the settings of
// Config.Transport. It closes the connection after an error.
func (f *Fleet[T]) startTLS(ctx context.Context, conn net.Conn, host string) (net.Conn, error) {
	config := new(tls.Config)
	if t, ok := f.cfg.Transport.(*http.Transport); ok {
		// Clone avoids a data race, because the first use of t can write TLSClientConfig.
		config = cmp.Or(t.Clone().TLSClientConfig, config)
	}
	config.ServerName, config.NextProtos = cmp.Or(config.ServerName, host), nil // calls use HTTP/1.1
	ctx, cancel := context.WithTimeout(ctx, link.HandshakeTimeout)
	defer cancel()
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("%w: %w", link.ErrUnreachable, err)
	}
	return secure, nil
}

// forwardCall sends a call to another replica. A [*CallError] is that replica's final result.
func (f *Fleet[T]) forwardCall(ctx context.Context, to Hop, c invocation) ([]byte, Outcome, error) {
	// The replica may be about to call Fleet.Calls, so this error lets Route retry.
	if !f.announces(to, callsAttr) {
		return nil, NotExecuted, errors.New("it serves no typed calls; it needs a newer release, and Fleet.Calls")
	}
	query := url.Values{"tenant": {c.tenant}, "method": {c.method}}
	if deadline, ok := ctx.Deadline(); ok {
		query.Set("timeout", time.Until(deadline).String())
	}
	if local.Nested(ctx) {
		query.Set("nested", "1")
	}
	if local.IsBackground(ctx) {
		query.Set("background", "1")
	}
	if local.HoldsTurn(ctx) {
		query.Set("turn", "1")
	}
	if c.builtin {
		query.Set("builtin", "1")
	}
	var connected atomic.Bool
	ctx, release := task.Outlast(ctx, func(hop context.Context) {
		if connected.Load() {
			task.Sleep(hop, task.HopSlack)
		}
	})
	defer release()
	ctx, cancel := context.WithCancelCause(context.WithValue(ctx, hopKey{}, to))
	defer cancel(nil)
	defer context.AfterFunc(to.Gone(), func() { cancel(errors.New("its leases have expired")) })()
	defer context.AfterFunc(f.life, func() { cancel(ErrClosed) })()

	// The transport repeats a POST only if it has written nothing of it.
	ctx = httptrace.WithClientTrace(link.ForRequest(ctx, ctx), &httptrace.ClientTrace{
		GetConn: func(string) { connected.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	// The transport pools connections by host name, so each process gets a name of its own.
	process := sha256.Sum256([]byte(to.ID()))
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, fmt.Sprintf("http://%x.invalid%s?%s", process[:16], callPath, query.Encode()), bytes.NewReader(c.argument))
	if err != nil {
		return nil, NotExecuted, err
	}
	if inject := f.cfg.Propagator.Inject; inject != nil {
		inject(ctx, req.Header)
		req.Header.Del("Idempotency-Key") // the transport would repeat the call
		req.Header.Del("X-Idempotency-Key")
	}
	response, err := f.callTransport().RoundTrip(req)
	if err != nil && !connected.Load() {
		return nil, NotExecuted, err
	} else if err != nil {
		return nil, Unknown, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxReplyBytes))
	if err != nil {
		return nil, Unknown, err
	}
	return decodeReply(c, body)
}

func decodeReply(c invocation, body []byte) ([]byte, Outcome, error) {
	var reply callReply
	if err := json.Unmarshal(body, &reply); err != nil || reply.Outcome < Unknown || reply.Outcome > Done {
		return nil, Unknown, fmt.Errorf("invalid reply %.100q", body)
	}
	failure := &CallError{Tenant: c.tenant, Method: c.method, Outcome: reply.Outcome, text: reply.Error, kinds: reply.Kinds}
	switch {
	case reply.Outcome == Done && reply.Result != nil:
		return reply.Result, Done, nil
	case reply.Outcome != NotExecuted || !reply.Declined:
		return nil, reply.Outcome, failure
	case errors.Is(failure, ErrNoTenant): // Route knows whether that replica's ErrNoTenant is final.
		return nil, NotExecuted, fmt.Errorf("%.64q: %w", c.tenant, ErrNoTenant)
	}
	return nil, NotExecuted, httpproxy.ErrMoved
}

// announces reports whether the member key of a replica has a parameter.
func (f *Fleet[T]) announces(to Hop, attr string) bool {
	return read(f, func(t *state.Table) bool { return t.Peer(to.ID()).Attrs.Has(attr) })
}
