package host

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"

	"example.com/tenure"
	"example.com/tenure/fleet"
)

// pieceBytes is the size of a read from the application, and the limit of a held body.
const pieceBytes = 32 << 10

var (
	pieces        = sync.Pool{New: func() any { return new([pieceBytes]byte) }}
	errNoResponse = &tenure.UnavailableError{MaybeApplied: true, Reason: "no complete response from the application"}
)

// routes returns the handler of public requests.
func (h *host) routes() (mux *http.ServeMux, err error) {
	if len(h.Routes) == 0 {
		h.Routes = []string{"/" + url.PathEscape(h.Name) + "/{tenant}/"}
	}
	defer func() {
		if problem := recover(); problem != nil { // how the mux reports a bad pattern
			err = &tenure.InvalidError{Field: "--route", Value: fmt.Sprintf("%.100q", h.Routes), Bound: fmt.Sprintf("patterns of Go's http.ServeMux (%v)", problem)}
		}
	}()
	mux, patterns := http.NewServeMux(), map[string]bool{"/": true}
	if h.TenantHeader == "" {
		clear(patterns)
		for _, route := range h.Routes {
			patterns[route], patterns[strings.TrimSuffix(route, "/")] = true, true // instead of a redirect
		}
	}
	for pattern := range patterns {
		mux.HandleFunc(pattern, h.route)
	}
	return mux, nil
}

func (h *host) tenantOf(r *http.Request) string {
	return cmp.Or(r.PathValue("tenant"), strings.Join(r.Header.Values(h.TenantHeader), "\n")) // several make an invalid name
}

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
	}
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

// serve runs a request in the application.
func (h *host) serve(w http.ResponseWriter, r *http.Request, t *tenant) error {
	ctx := r.Context()
	x := ctx.Value(exchangeKey{}).(*exchange)
	// The application works on after a disconnect, so the tenant must not close before it responds.
	if !x.detach() {
		return errNoResponse
	}
	response, err := h.app.send(ctx, h.app.requests, localRequest(r, t))
	if err != nil {
		return fmt.Errorf("%w: %v", errNoResponse, err)
	}
	defer response.Body.Close()
	alarm, erase, err := parseOrders(response.Header)
	if err != nil {
		return err
	}
	if !alarm.IsZero() {
		t.schedule.advance(alarm)
	}
	// The fleet records an alarm when a call ends, but a stream acknowledges it earlier.
	beginStream := func() error {
		context.AfterFunc(x.client, x.cancel) // the server cancels x.client at the latest when the handler returns
		if alarm.IsZero() {
			return nil
		}
		return h.fleet.Do(ctx, t.name, func(context.Context, *tenant) error { return nil })
	}
	switch {
	case erase:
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

// localRequest returns the request for the application.
func localRequest(r *http.Request, t *tenant) *http.Request {
	target := url.URL{Path: r.URL.Path, RawPath: r.URL.RawPath, RawQuery: r.URL.RawQuery, ForceQuery: r.URL.ForceQuery}
	out := &http.Request{Method: r.Method, URL: &target, Host: r.Host, Header: make(http.Header, len(r.Header)+5), ContentLength: r.ContentLength}
	if r.ContentLength != 0 {
		// Some servers parse a body that the application left unread as the next request,
		// whose headers the client would then control. So there must be no next request.
		out.Body, out.Close = io.NopCloser(r.Body), true
	}
	out.Header["User-Agent"] = nil // suppresses Go's default
	copyHeader(out.Header, r.Header)
	copyUpgrade(out.Header, r.Header)
	if ip, _, err := net.SplitHostPort(r.RemoteAddr); err == nil {
		out.Header["X-Forwarded-For"] = []string{strings.Join(append(slices.Clip(out.Header["X-Forwarded-For"]), ip), ", ")}
	}
	maps.Copy(out.Header, t.header)
	return out
}

func writeHeader(w http.ResponseWriter, r *http.Response) {
	w.Header()["Content-Type"] = nil // suppresses Go's guess
	copyHeader(w.Header(), r.Header)
	w.WriteHeader(r.StatusCode)
}

// relay copies a response. One that arrives whole is not flushed even if it is chunked,
// so that it costs one Sync and can still become a 503. Otherwise beginStream runs first.
func relay(w http.ResponseWriter, r *http.Response, beginStream func() error) error {
	piece := pieces.Get().(*[pieceBytes]byte)
	defer pieces.Put(piece)
	writeHeader(w, r)
	var n int
	var readErr error
	if !strings.HasPrefix(r.Header.Get("Content-Type"), "text/event-stream") { // its first event can take long
		n, readErr = r.Body.Read(piece[:])
	}
	if readErr == nil {
		if err := beginStream(); err != nil {
			return err
		}
	}
	for ; readErr == nil || readErr == io.EOF; n, readErr = r.Body.Read(piece[:]) {
		var err error
		if n > 0 {
			_, err = w.Write(piece[:n])
		}
		if err == nil && readErr == nil && r.ContentLength < 0 {
			err = http.NewResponseController(w).Flush()
		}
		if err != nil {
			return errNoResponse // the fleet reports a failure of the gate or of Sync itself
		} else if readErr == io.EOF {
			return nil
		}
	}
	return errNoResponse
}

// tunnel connects the client to the application after a switch of protocols.
func tunnel(ctx context.Context, w http.ResponseWriter, r *http.Response, beginStream func() error) error {
	app, ok := r.Body.(io.ReadWriteCloser)
	if !ok || r.Request.Header["Upgrade"] == nil {
		return errors.New("the application responded with 101, but not with a WebSocket that the client asked for")
	} else if err := beginStream(); err != nil {
		return err
	}
	client, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return err
	}
	closeBoth := func() { _, _ = client.Close(), app.Close() }
	defer closeBoth()
	defer context.AfterFunc(ctx, closeBoth)()
	go func() { _, _ = io.Copy(app, buffered); closeBoth() }()
	head, header := bytes.NewBufferString("HTTP/1.1 101 Switching Protocols\r\n"), http.Header{}
	copyHeader(header, r.Header)
	copyUpgrade(header, r.Header)
	_ = header.Write(head) // to memory
	head.WriteString("\r\n")
	from, piece := io.MultiReader(head, app), make([]byte, pieceBytes)
	for n := 0; err == nil; {
		if n, err = from.Read(piece); n > 0 {
			if err = fleet.BeforeSend(ctx); err == nil {
				_, err = client.Write(piece[:n])
			}
		}
	}
	return nil // a closed connection is the only way to report an error
}
