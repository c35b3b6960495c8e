package httpproxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"example.com/tenure/internal/fleet/link"
)

const (
	// probePath is requested to find out whether a peer's handlers respond.
	probePath = "/.well-known/tenure-fleet"
	// identityMemory is how long a failed identity check makes probes fail.
	identityMemory = 15 * time.Second
	// maxProbeResponse limits what is read from a server that may be anything.
	maxProbeResponse = 64 << 10
)

func identifyRequest(u *url.URL, host string) *http.Request {
	return &http.Request{
		Method: http.MethodOptions, URL: u, Host: host, Body: http.NoBody,
		Header: http.Header{headerIdentify: {"1"}, "User-Agent": {"tenure-fleet"}},
	}
}

// Probe returns an error if requests cannot reach the target. It sends "OPTIONS *",
// which net/http answers without calling a handler, unless a request is still
// without a response: then it checks that the handlers respond too.
func (p *Proxy) Probe(ctx context.Context, to Target) error {
	peer := p.peer(to, time.Now())
	if at := peer.unidentified.Load(); at != nil && time.Since(*at) < identityMemory {
		return link.ErrIdentity
	}
	u := &url.URL{Scheme: peer.base.Scheme, Host: peer.base.Host, Path: "*"}
	if peer.unanswered.Load() && to.Advert != "" { // an older replica could take the path for a tenant's
		u.Path = probePath
	}
	r := identifyRequest(u, "").WithContext(ctx)
	r.Close = peer.screens && !peer.handshakes() // an unscreened connection must not enter the pool
	response, err := peer.transport.RoundTrip(r)
	if err != nil {
		return err
	}
	peer.unanswered.Store(false)
	return response.Body.Close()
}

// screen checks a new connection to a peer that has no handshake, with an OPTIONS
// request for the path of the waiting request. A router or middleware may respond
// in place of the fleet, so a missing proof alone is not a failure. It returns no
// connection and no error if the server passed but closed the connection.
func (p *peer) screen(ctx context.Context, addr string, a *attempt) (*conn, error) {
	c, response, err := p.proxy.identify(ctx, addr, a)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", link.ErrUnreachable, err)
	}
	switch got := parseReceipt(response.Header); {
	case got.proof == p.id.Proof:
		c.identified.Store(true)
	case got.proof != "":
		err = fmt.Errorf("%w: it is replica %.64q of another process or fleet", link.ErrIdentity, got.replica)
	case acceptsAnything(response) && p.unlikeThisService(ctx, a):
		err = fmt.Errorf("%w: it is another service", link.ErrIdentity)
	}
	if err != nil || response.Close {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

// acceptsAnything reports whether a handler that is neither the fleet's nor a CORS
// filter reported success.
func acceptsAnything(r *http.Response) bool {
	return r.StatusCode/100 == 2 && r.Header[headerReceipt] == nil && r.Header["Access-Control-Allow-Origin"] == nil
}

// unlikeThisService reports whether this replica's own server, unlike the peer's,
// does not accept anything. A peer that is still a member one TTL later has not
// crashed: it has other routes, for example during a rollout.
func (p *peer) unlikeThisService(ctx context.Context, a *attempt) bool {
	now := time.Now()
	if since := p.suspected.Load(); since != nil && now.Sub(*since) > p.proxy.TTL || p.proxy.Gateway || p.proxy.Addr == "" {
		return false
	}
	c, own, err := p.proxy.identify(ctx, HostPort(p.proxy.Addr), a)
	if err != nil {
		return false
	}
	_ = c.Close()
	if acceptsAnything(own) {
		return false
	}
	p.suspected.CompareAndSwap(nil, &now)
	return true
}

// identify connects to addr and asks for its identity. It sends none of the
// client's query, headers or body.
func (p *Proxy) identify(ctx context.Context, addr string, a *attempt) (*conn, *http.Response, error) {
	raw, err := p.Local.Dial(ctx, "tcp", addr)
	if err != nil {
		return nil, nil, err
	}
	timeout := time.AfterFunc(link.HandshakeTimeout, func() { _ = raw.Close() })
	request := identifyRequest(&url.URL{Host: addr, Path: a.url.Path, RawPath: a.url.RawPath}, a.host)
	in := bufio.NewReader(io.LimitReader(raw, maxProbeResponse))
	var response *http.Response
	if err = request.Write(raw); err == nil {
		response, err = http.ReadResponse(in, request)
	}
	if err == nil && !response.Close {
		_, unread := io.Copy(io.Discard, response.Body)
		response.Close = unread != nil || in.Buffered() > 0 || response.StatusCode < http.StatusOK
	}
	if !timeout.Stop() {
		err = fmt.Errorf("no response within %v", link.HandshakeTimeout)
	}
	if err != nil {
		_ = raw.Close()
		return nil, nil, err
	}
	return newConn(raw), response, nil
}
