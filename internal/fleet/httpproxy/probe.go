package httpproxy

import (
	"context"
	"errors"
	"net"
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
	// A replica without an advert could mistake probePath for the path of a tenant.
	if (thorough || peer.unanswered.Load()) && to.Advert != "" {
		err := peer.probe(ctx, probePath)
		if err == nil {
			peer.unanswered.Store(false)
			return nil
		}
		var failure net.Error
		if ctx.Err() != nil || errors.As(err, &failure) && failure.Timeout() {
			return err
		}
		// The handlers do not hang. Middleware may have dropped the request because it has no credentials.
	}
	return peer.probe(ctx, "*")
}

// probe sends one OPTIONS request, and accepts any response.
func (p *peer) probe(ctx context.Context, path string) error {
	transport := p.transport
	if p.unlimited != nil {
		transport = p.unlimited
	} else {
		ctx = httptrace.WithClientTrace(ctx, p.traceDials(&httptrace.ClientTrace{GotConn: p.noteConn}))
	}
	r := identifyRequest(&url.URL{Scheme: p.base.Scheme, Host: p.base.Host, Path: path}, "").WithContext(ctx)
	r.Close = p.screens && !p.handshakes() // an unscreened connection must not enter the pool
	response, err := transport.RoundTrip(r)
	if err != nil {
		return err
	}
	return response.Body.Close()
}
