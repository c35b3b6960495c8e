package httpproxy

import (
	"cmp"
	"context"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// request builds the request that goes to the peer.
func (a *attempt) request(ctx context.Context) (*http.Request, error) {
	r := a.r
	a.setTarget()
	out := (&http.Request{
		Method: r.Method, URL: a.urlAt(a.peer.base), Host: r.Host, Header: make(http.Header, len(r.Header)+3),
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
	}).WithContext(ctx)
	out.URL.Opaque = a.verbatimPath()
	var e envelope
	e.Grow(128)
	e.WriteString(a.peer.id.Token)
	e.add(keyTenant, a.Tenant)
	e.add(keyRemote, r.RemoteAddr)
	if deadline, ok := r.Context().Deadline(); ok {
		e.add(keyTimeLeft, time.Until(deadline).String())
	}
	if r.Proto != out.Proto {
		e.add(keyProto, r.Proto)
	}
	if r.TLS != nil {
		e.addTLS(r.TLS)
	}
	a.copyHeader(out.Header, &e)
	if inject := a.proxy.Inject; inject != nil {
		added := make(http.Header)
		inject(r.Context(), added)
		maps.Copy(out.Header, added)
	}
	a.describeClient(out.Header, &e)
	a.negotiateEncoding(out.Header, &e)
	if err := a.attachBody(out, &e); err != nil {
		return nil, err
	}
	out.Header[headerPassedBy] = []string{cmp.Or(a.proxy.Replica, "a gateway")}
	if a.peer.advert != "" {
		out.Header[headerEnvelope] = []string{e.String()}
	}
	return out, nil
}

// setTarget uses the target that the client sent: middleware may have rewritten
// Request.URL, and will do so again at the owner.
func (a *attempt) setTarget() {
	a.target = *a.r.URL
	if a.target.RequestURI() != a.r.RequestURI {
		if original, err := url.ParseRequestURI(a.r.RequestURI); err == nil {
			a.target = *original
		}
	}
}

// verbatimPath returns the path as the client sent it, if package url would encode it
// differently, or "". One character such as "|" makes that package turn %2F into a slash.
func (a *attempt) verbatimPath() string {
	raw := a.target.RawPath
	if raw == "" || raw == a.target.EscapedPath() || !a.peer.managed || a.peer.base.Path != "" {
		return ""
	}
	if sent, _, _ := strings.Cut(a.r.RequestURI, "?"); raw != sent || strings.HasPrefix(raw, "//") || strings.Contains(raw, " ") {
		return "" // not a valid target in HTTP/1
	}
	return raw
}

// urlAt returns the request's URL at a replica's address.
func (a *attempt) urlAt(base *url.URL) *url.URL {
	sent := &a.target
	u := &url.URL{Scheme: base.Scheme, Host: base.Host, Path: sent.Path, RawPath: sent.RawPath, RawQuery: sent.RawQuery, ForceQuery: sent.ForceQuery}
	if base.Path != "" {
		u.Path = strings.TrimSuffix(base.Path, "/") + sent.Path
		u.RawPath = strings.TrimSuffix(base.EscapedPath(), "/") + sent.EscapedPath()
	}
	if base.RawQuery != "" {
		u.RawQuery = strings.TrimSuffix(base.RawQuery+"&"+sent.RawQuery, "&")
	}
	return u
}

func (a *attempt) copyHeader(h http.Header, e *envelope) {
	upgrade := upgradeOf(a.r.Header)
	for name, values := range a.r.Header {
		h[name] = slices.Clip(values)
		if endsInRepeat(values) {
			e.add(keyRepeats, name+":"+strconv.Itoa(len(values)))
		}
		switch name {
		case headerEnvelope:
			delete(h, name)
		case "Keep-Alive", "Proxy-Connection", "Proxy-Authorization":
			e.replace(h, name)
		case "Connection", "Upgrade":
			e.replace(h, name)
			if upgrade != "" {
				h[name] = values
			}
		case "Te":
			e.replace(h, name)
			if hasToken(values, "trailers") {
				h[name] = []string{"trailers"}
			}
		case "Idempotency-Key", "X-Idempotency-Key":
			// http.Transport resends such a request when a connection breaks, even if it has run. The
			// lowercase name hides the header from the transport.
			delete(h, name)
			h[strings.ToLower(name)] = values
		}
	}
	if upgrade != "" {
		h["Connection"] = []string{"Upgrade"} // a proxy would drop any other header named here
	}
	if agent := h["User-Agent"]; len(agent) != 1 || agent[0] == "" {
		e.replace(h, "User-Agent", first(h, "User-Agent")) // "" suppresses Go's default
	}
}

// describeClient sets the X-Forwarded headers for the owner's middleware. Handlers
// see the additions only behind a gateway, which is a proxy in its own right.
func (a *attempt) describeClient(h http.Header, e *envelope) {
	visible := a.proxy.Gateway || a.peer.advert == ""
	set := func(name, value string) {
		if visible {
			h[name] = []string{value}
		} else {
			e.replace(h, name, value)
		}
	}
	if ip, _, err := net.SplitHostPort(a.r.RemoteAddr); err == nil {
		if prior := h["X-Forwarded-For"]; len(prior) > 0 {
			ip = strings.Join(prior, ", ") + ", " + ip
		}
		set("X-Forwarded-For", ip)
	}
	if h["X-Forwarded-Proto"] == nil {
		if a.r.TLS != nil {
			set("X-Forwarded-Proto", "https")
		} else if visible {
			set("X-Forwarded-Proto", "http")
		}
	}
	if visible && h["X-Forwarded-Host"] == nil {
		set("X-Forwarded-Host", a.r.Host)
	}
}

// negotiateEncoding keeps middleware from rewriting a response on both replicas.
// Compression is turned off at the owner, and a checksum detects other rewrites.
// Nor may the owner's middleware decompress a request's body again.
func (a *attempt) negotiateEncoding(h http.Header, e *envelope) {
	if a.peer.advert == "" {
		return
	}
	if a.body.decoded {
		e.replace(h, "Content-Encoding")
	}
	wrapped := !a.proxy.Gateway && !fromServer(reflect.TypeOf(a.w))
	if wrapped {
		e.add(keyWantSum, quickSum)
	}
	transportAddsGzip := !a.peer.managed && first(h, "Accept-Encoding") == ""
	if wrapped || transportAddsGzip || a.encodes {
		e.replace(h, "Accept-Encoding", "identity")
	}
}

func (a *attempt) attachBody(out *http.Request, e *envelope) (err error) {
	b := a.body
	out.ContentLength, out.GetBody = b.length, b.open
	if b.trailers != nil {
		out.ContentLength, out.Trailer = -1, make(http.Header)
		for _, name := range b.trailers {
			out.Trailer[name] = nil
		}
	}
	if out.ContentLength < 0 {
		out.TransferEncoding = []string{"chunked"}
	}
	if out.ContentLength != a.r.ContentLength {
		e.add(keyLength, strconv.FormatInt(a.r.ContentLength, 10))
	}
	if out.ContentLength != a.r.ContentLength || out.ContentLength == 0 && (out.Method != http.MethodGet || out.Header["Content-Length"] != nil) {
		e.replace(out.Header, "Content-Length")
	}
	if b.sum != "" {
		e.add(keyBodySum, b.sum)
	}
	a.holdBack(out.Header, e)
	if a.admitted != nil || b.trailers != nil {
		out.GetBody = func() (io.ReadCloser, error) {
			body, err := b.open()
			return &heldBody{ReadCloser: body, attempt: a, trailer: out.Trailer, closed: make(chan struct{})}, err
		}
	}
	out.Body, err = out.GetBody()
	return err
}

// upgradeOf returns the protocol that a message switches to, or "".
func upgradeOf(h http.Header) string {
	if hasToken(h["Connection"], "upgrade") {
		return first(h, "Upgrade")
	}
	return ""
}

func hasToken(values []string, token string) bool {
	for _, value := range values {
		for item := range strings.SplitSeq(value, ",") {
			if strings.EqualFold(strings.TrimSpace(item), token) {
				return true
			}
		}
	}
	return false
}
