package httpproxy

import (
	"context"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"time"

	"example.com/tenure/internal/fleet/link"
)

const (
	// probePath is requested to find out whether a peer's handlers respond.
	probePath = "/.well-known/tenure-fleet"
	// identityMemory is how long a failed identity check makes probes fail.
	identityMemory = 15 * time.Second
)

func identifyRequest(u *url.URL, host string) *http.Request {
	return &http.Request{
		Method: http.MethodOptions, URL: u, Host: host, Body: http.NoBody,
		Header: http.Header{headerIdentify: {"1"}, "User-Agent": {"tenure-fleet"}},
	}
}

// Probe returns an error if requests cannot reach the target. It sends "OPTIONS *",
// which net/http answers without calling a handler. If thorough is set, or a request
// is still without a response, it checks that the handlers respond too.
func (p *Proxy) Probe(ctx context.Context, to Target, thorough bool) error {
	peer := p.peer(to, time.Now())
	if at := peer.unidentified.Load(); at != nil && time.Since(*at) < identityMemory {
		return link.ErrIdentity
	}
	u := &url.URL{Scheme: peer.base.Scheme, Host: peer.base.Host, Path: "*"}
	if (thorough || peer.unanswered.Load()) && to.Advert != "" { // an older replica could take the path for a tenant's
		u.Path = probePath
	}
	r := identifyRequest(u, "").WithContext(httptrace.WithClientTrace(ctx, peer.traceDials(&httptrace.ClientTrace{GotConn: peer.noteConn})))
	r.Close = peer.screens && !peer.handshakes() // an unscreened connection must not enter the pool
	response, err := peer.transport.RoundTrip(r)
	if err != nil {
		return err
	}
	if u.Path == probePath { // "*" says nothing about a request that was sent meanwhile
		peer.unanswered.Store(false)
	}
	return response.Body.Close()
}
