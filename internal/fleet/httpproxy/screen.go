package httpproxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"time"

	"example.com/tenure/internal/fleet/link"
)

// A peer without a handshake is checked with an OPTIONS request for the path of the
// waiting request. A router or middleware may respond in place of the fleet, so a
// missing proof alone is not a failure.

const (
	// maxCheckResponse limits what is read from a server whose identity is unknown.
	maxCheckResponse = 64 << 10
	// checkTimeout limits a check through the transport, which may have no
	// connection to spare until the waiting request is done.
	checkTimeout = time.Second
)

// checkRequest returns an identity check, which has none of the client's query, headers or body.
func (a *attempt) checkRequest(base *url.URL) *http.Request {
	u := a.urlAt(base)
	u.RawQuery, u.ForceQuery = base.RawQuery, false
	return identifyRequest(u, a.host)
}

// screen opens a plain HTTP/1 connection and checks the server on it. It returns no
// connection and no error if the server passed but closed the connection.
func (p *peer) screen(ctx context.Context, addr string, a *attempt) (*conn, error) {
	raw, err := p.proxy.Local.Dial(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", link.ErrUnreachable, err)
	}
	timeout := time.AfterFunc(link.HandshakeTimeout, func() { _ = raw.Close() })
	response := askConn(raw, a.checkRequest(p.base))
	if !timeout.Stop() {
		return nil, fmt.Errorf("%w: no response within %v", link.ErrUnreachable, link.HandshakeTimeout)
	}
	proved, err := a.evaluate(response)
	if err != nil || response == nil || response.Close {
		_ = raw.Close()
		return nil, err
	}
	c := newConn(raw)
	c.identified.Store(proved)
	return c, nil
}

// traceDials makes t record a connection before any request can use it. noteConn alone
// is too late: the second user of a connection can overtake the first.
func (p *peer) traceDials(t *httptrace.ClientTrace) *httptrace.ClientTrace {
	if p.advert != "" && !p.screens && !p.handshakes() {
		t.ConnectDone = func(_, _ string, _ error) { p.doubts.Add(1) }
	}
	return t
}

// noteConn records a new connection that screen has not seen.
func (p *peer) noteConn(info httptrace.GotConnInfo) {
	// The first connection counts even if it is reused, because a shared transport may have opened it to an
	// earlier process at this address.
	if !p.screens && (!info.Reused || p.doubts.Load() == 0) {
		p.doubts.Add(1)
	}
}

// clearDoubts checks the server if it may have changed. Concurrent attempts share a
// check that passes.
func (a *attempt) clearDoubts() error {
	p := a.peer
	needed := p.doubts.Load()
	if p.cleared.Load() >= needed {
		return nil
	}
	// A cancelled attempt waits too: only closing its connection would keep it from being sent, and other
	// requests may share that connection.
	p.checking <- struct{}{}
	defer func() { <-p.checking }()
	if p.cleared.Load() >= needed {
		return nil
	}
	covered := p.doubts.Load()
	_, err := a.check()
	if err == nil {
		p.cleared.Store(covered)
	}
	return err
}

// check asks the server for its identity through the transport.
func (a *attempt) check() (proved bool, err error) {
	return a.evaluate(ask(a.peer.transport, a.checkRequest(a.peer.base)))
}

// evaluate returns an error if the response to a check exposes another server.
// Without a response, the previous result holds.
func (a *attempt) evaluate(response *http.Response) (proved bool, err error) {
	if response == nil { // middleware may drop a request without credentials
		if last := a.peer.verdict.Load(); last != nil {
			return false, *last
		}
		return false, nil
	}
	switch got := parseReceipt(response.Header); {
	case got.proof == a.peer.id.Proof:
		proved = true
	case got.proof != "":
		err = fmt.Errorf("%w: it is replica %.64q of another process or fleet", link.ErrIdentity, got.replica)
	case a.unlikeThisService(routingOf(response)):
		err = fmt.Errorf("%w: it is another service", link.ErrIdentity)
	}
	a.peer.verdict.Store(&err)
	return proved, err
}

// A routing is what a server does with a check.
type routing int

const (
	filtered routing = iota // authentication, CORS or an overload hides the routes
	reachesFleet
	acceptsAnything
	noPath
	noMethod
)

func routingOf(r *http.Response) routing {
	switch {
	case r.Header[headerReceipt] != nil:
		return reachesFleet
	case r.StatusCode/100 == 2 && r.Header["Access-Control-Allow-Origin"] == nil:
		return acceptsAnything
	case r.StatusCode == http.StatusNotFound:
		return noPath
	case r.StatusCode == http.StatusMethodNotAllowed:
		return noMethod
	}
	return filtered
}

// unlikeThisService reports whether this replica's own server routes the check
// differently. A peer that is still a member one TTL later has not crashed: it has
// other routes, for example during a rollout.
func (a *attempt) unlikeThisService(theirs routing) bool {
	p, now := a.peer, time.Now()
	if theirs == filtered || p.proxy.Gateway || p.proxy.Addr == "" {
		return false
	}
	if since := p.suspected.Load(); since != nil && now.Sub(*since) > p.proxy.TTL {
		return false
	}
	request := a.checkRequest(ParseAddr(p.proxy.Addr))
	request.Close = true // Proxy.Close does not close this transport's connections
	response := ask(p.proxy.Transport, request)
	if response == nil {
		return false
	}
	// Some routers respond with 404 to an unknown method, so a 404 from this replica's own server says little
	// about its routes.
	if own := routingOf(response); own == theirs || theirs != acceptsAnything && (own == filtered || own == noPath) {
		return false
	}
	p.suspected.CompareAndSwap(nil, &now)
	return true
}

// ask returns the response to a check without its body, or nil if there is none in
// time. The caller may be inside the transport, and hold its locks.
func ask(transport http.RoundTripper, request *http.Request) *http.Response {
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	result := make(chan *http.Response, 1)
	go func() {
		defer close(result)
		if response, err := transport.RoundTrip(request.WithContext(ctx)); err == nil {
			// Reading the body lets the transport reuse the connection.
			_, _ = io.CopyN(io.Discard, response.Body, maxCheckResponse)
			_ = response.Body.Close()
			result <- response
		}
	}()
	select {
	case response := <-result:
		return response
	case <-ctx.Done():
		return nil
	}
}

// askConn is like ask, but uses the given connection. It sets Response.Close if the connection cannot be
// reused.
func askConn(c io.ReadWriter, request *http.Request) *http.Response {
	if request.Write(c) != nil {
		return nil
	}
	in := bufio.NewReader(io.LimitReader(c, maxCheckResponse))
	response, err := http.ReadResponse(in, request)
	if err != nil {
		return nil
	}
	if !response.Close {
		_, unread := io.Copy(io.Discard, response.Body)
		response.Close = unread != nil || in.Buffered() > 0 || response.StatusCode < http.StatusOK
	}
	return response
}
