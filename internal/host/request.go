//go:build linux || darwin

package host

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"strings"

	"example.com/tenure"
	"example.com/tenure/fleet"
)

// An exchange is the state that a request keeps outside the fleet's handler.
type exchange struct {
	client context.Context    // cancelled when the client disconnects
	cancel context.CancelFunc // cancels the request
	detach func() bool        // keeps a disconnect from cancelling it
	held   *http.Response     // asks to erase the tenant
	body   bytes.Buffer       // of held
}

type exchangeKey struct{}

// route passes a request to the fleet, and afterwards deletes the tenant if asked to.
func (h *host) route(w http.ResponseWriter, r *http.Request) {
	if hasPrefixFold(path.Clean(r.URL.Path), controlPath) { // some routers ignore case and suffixes
		http.NotFound(w, r)
		return
	} else if raw := r.URL.RawPath; strings.Contains(strings.ToUpper(raw), "%2F") && raw != r.URL.EscapedPath() {
		http.Error(w, "a path with %2F must be percent-encoded throughout", http.StatusBadRequest) // the mux took it for a slash
		return
	} else if h.app.features.admit && !h.admit(w, r) {
		return
	}
	h.reopenAfterReload() // admit has just reached the current process
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))
	defer cancel()
	x := &exchange{client: r.Context(), cancel: cancel, detach: context.AfterFunc(r.Context(), cancel)}
	defer x.detach()
	h.gated.ServeHTTP(w, r.WithContext(context.WithValue(ctx, exchangeKey{}, x)))
	// The fleet drops the handler's headers, and so this mark, unless the gate has passed.
	if x.held == nil || w.Header()["Tenure-Then"] == nil {
		return
	}
	delete(w.Header(), "Tenure-Then")
	if !h.delete(h.tenantOf(r)) {
		w.Header().Set("Retry-After", "1")
		http.Error(w, "the tenant may not be deleted; repeat the request", http.StatusServiceUnavailable)
		return
	}
	writeHeader(w, x.held)
	_, _ = x.body.WriteTo(w) // the client has gone
}

// admit asks the application whether a request may reach its tenant, and responds if not.
// The owner asks again, because the forwarding replica may run an application that admits all.
func (h *host) admit(w http.ResponseWriter, r *http.Request) bool {
	name := h.tenantOf(r)
	if tenure.ValidateKey(name) != nil {
		http.Error(w, fleet.ErrNoTenant.Error(), http.StatusNotFound)
		return false
	}
	if _, open := h.fleet.Owner(name); !open && !h.fleet.Forwarded(r) {
		h.waking.Store(name, r)
		defer h.waking.CompareAndDelete(name, r)
	}
	request := h.app.localRequest(r, newTenant(name, nil))
	for _, name := range []string{"Connection", "Content-Length", "Content-Encoding"} {
		delete(request.Header, name)
	}
	request.Header["Tenure-Control"], request.Header["Tenure-Method"], request.Header["Tenure-Uri"] = []string{"admit"}, []string{r.Method}, []string{request.URL.RequestURI()}
	request.Method, request.URL, request.Body, request.ContentLength, request.Close = http.MethodPost, &url.URL{Path: controlPath}, nil, 0, false
	response, err := h.app.send(r.Context(), h.app.requests, request)
	if err == nil {
		defer response.Body.Close()
	}
	if err != nil || response.StatusCode == http.StatusSwitchingProtocols {
		w.Header().Set("Retry-After", "1")
		http.Error(w, "unavailable (nothing was done): no response from the application", http.StatusServiceUnavailable)
		return false
	} else if response.StatusCode == http.StatusNoContent {
		return true
	}
	writeHeader(w, response)
	if _, err := io.Copy(w, response.Body); err != nil && err != http.ErrBodyNotAllowed {
		panic(http.ErrAbortHandler) // the client must not take a part for the whole
	}
	return false
}

// serve runs a request in the application.
func (h *host) serve(w http.ResponseWriter, r *http.Request, t *tenant) error {
	ctx := r.Context()
	x := ctx.Value(exchangeKey{}).(*exchange)
	// The application works on after a disconnect, so the tenant must not close before it responds.
	x.detach()
	if x.client.Err() != nil {
		return errNoResponse
	}
	defer func() {
		if ctx.Err() != nil { // the fleet may repeat the request, but not for a client that has gone
			x.detach = context.AfterFunc(x.client, x.cancel)
		}
	}()
	t.running.Add(1)
	defer t.running.Add(-1)
	response, err := h.app.send(ctx, h.app.requests, h.app.localRequest(r, t))
	if err != nil {
		return fmt.Errorf("%w: %v", errNoResponse, err)
	}
	defer response.Body.Close()
	if t.respondedBeforeCommit() {
		h.warn("the application responded during a write transaction; commit before responding, or a crash can lose an acknowledged write", t)
	}
	o, err := t.obey(response.Header)
	if err != nil {
		return err
	}
	// The fleet records an alarm when a call ends, but a stream acknowledges it earlier.
	beginStream := func() error {
		context.AfterFunc(x.client, x.cancel) // the server cancels x.client at the latest when the handler returns
		if o.alarm.IsZero() {
			return nil
		}
		return h.fleet.Do(ctx, t.name, func(context.Context, *tenant) error { return nil })
	}
	switch {
	case o.erase:
		x.body.Reset() // of an earlier run
		if _, err := io.CopyN(&x.body, response.Body, pieceBytes+1); err != io.EOF {
			return fmt.Errorf("a response with Tenure-Then: erase must be complete and have at most %d bytes", pieceBytes)
		}
		x.held = response
		w.Header().Set("Tenure-Then", "erase")
		return nil
	case response.StatusCode == http.StatusSwitchingProtocols:
		return tunnel(ctx, w, response, beginStream)
	}
	return relay(w, response, beginStream)
}
