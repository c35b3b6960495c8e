package httpapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/outcome"
	"example.com/tenure/internal/wire"
)

// A Client calls the API of the nodes at its addresses. It tries them in order,
// beginning with the one that answered last, and goes on to the next one when a
// node surely did nothing: it can't be reached, or says so. A request that may
// have been carried out is not sent again, unless it only reads; the caller
// decides. With several addresses, or a name that has several, it probes /readyz
// to skip nodes that are frozen or have no leader.
//
// It keeps to the cluster that it spoke to first, as a [wire.Pin] does.
//
// All methods honour their context, and can be called concurrently. Their errors
// are those of package tenure: what a node refused is the error that it stands
// for, and everything else is an [*tenure.UnavailableError].
type Client struct {
	targets targets
	http    *http.Client
	pin     wire.Pin
	token   string
}

// NewClient returns a client of the nodes at addrs, each HOST:PORT. No
// connection is made yet. The error is an [*tenure.InvalidError].
func NewClient(addrs ...string) (*Client, error) {
	if len(addrs) == 0 {
		return nil, &tenure.InvalidError{Field: "addr", Value: `""`, Bound: boundAddr}
	}
	for _, addr := range addrs {
		if err := validateAddr(addr); err != nil {
			return nil, err
		}
	}
	transport := &http.Transport{
		// No proxy: the nodes are the fleet's own, and a proxy that waits for
		// a whole answer would hold up a watch.
		DialContext:         dialNode,
		MaxIdleConnsPerHost: 16,
		IdleConnTimeout:     time.Minute,
	}
	asItIs := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &Client{
		targets: targets{addrs: slices.Clone(addrs), lookup: wire.LookupPeer},
		http:    &http.Client{Transport: transport, CheckRedirect: asItIs},
	}, nil
}

// dialTimeout bounds one attempt to connect, so that an address which swallows
// packets leaves time for the others.
const dialTimeout = 2 * time.Second

func dialNode(ctx context.Context, _, addr string) (net.Conn, error) {
	return wire.DialPeer(ctx, &net.Dialer{Timeout: dialTimeout}, addr)
}

const boundAddr = "HOST:PORT with a port from 1 to 65535"

func validateAddr(addr string) error {
	if parsed, err := input.Addr("addr", addr); err != nil || parsed != addr {
		return &tenure.InvalidError{Field: "addr", Value: strconv.Quote(addr), Bound: boundAddr}
	}
	return nil
}

// Secure has the client speak TLS from now on. It must come before the first
// call.
func (c *Client) Secure(t *auth.TLS) {
	transport := c.http.Transport.(*http.Transport)
	plain := transport.DialContext
	transport.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		return t.Dial(ctx, func(ctx context.Context) (net.Conn, error) { return plain(ctx, network, addr) }, addr)
	}
}

// SetToken sends a bearer token with every request. Call it before the first
// request, and only together with Secure.
func (c *Client) SetToken(token string) { c.token = token }

// Close ends idle connections. Calls that are under way go on.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// PreferLeader has the next call begin with the leader, if the first node that answers
// knows it under one of the client's addresses. Followers answer the same, but may have
// to wait for a heartbeat.
func (c *Client) PreferLeader(ctx context.Context) {
	if status, err := c.Status(ctx); err == nil {
		c.targets.prefer(target{status.LeaderAddr, status.LeaderAddr}, time.Time{})
	}
}

// Get returns a key's record, linearizably.
func (c *Client) Get(ctx context.Context, key string) (Lease, error) {
	return fetch[Lease](ctx, c, call{method: http.MethodGet, path: "/v1/leases/" + escapeSegment(key), key: key})
}

// fetch makes a call and returns its answer.
func fetch[T any](ctx context.Context, c *Client, what call) (answer T, err error) {
	err = c.do(ctx, what, &answer)
	return answer, err
}

// A call is one request as it goes to a node.
type call struct {
	method string
	path   string // encoded, with the query
	key    string // that it is about, for errors; "" if it is not about one
	body   any    // nil for none
	header http.Header

	local      bool // a node that is not ready can serve it too
	idempotent bool // changes state, but the caller can repeat it safely
	download   bool // cannot move to another node once the response has started
}

// do makes the call and decodes the answer, unless it is nil.
func (c *Client) do(ctx context.Context, call call, answer any) error {
	response, err := c.open(ctx, call)
	if err != nil {
		return err
	}
	defer drain(response.Body)
	if answer == nil {
		return nil
	}
	limit := call.responseLimit()
	body := &io.LimitedReader{R: response.Body, N: limit}
	if err := json.NewDecoder(body).Decode(answer); err != nil {
		if body.N == 0 {
			err = fmt.Errorf("it is larger than the limit of %d MiB", limit>>20)
		}
		return interrupted(ctx, call.key, call.changes(), "cannot read the response", err)
	}
	return nil
}

// responseLimit returns the most bytes that the call reads of a response. A replica makes local calls
// to all its seeds concurrently, and a seed may be any server. The other responses can have a page or a batch.
func (call call) responseLimit() int64 {
	if call.local {
		return 1 << 20
	}
	return 8 * MaxBody
}

// A nodeRefusal is an unavailability for which a node has given the reason.
type nodeRefusal struct{ error }

func (r nodeRefusal) Unwrap() error { return r.error }

// HasNodeReason reports whether a node has responded with the reason for an unavailability.
func HasNodeReason(err error) bool { return errors.As(err, new(nodeRefusal)) }

// further adds what one more address said to what the ones before it did.
func further(before, err error) error {
	var last *tenure.UnavailableError
	if before == nil || !errors.As(err, &last) {
		return err
	}
	all := &tenure.UnavailableError{Key: last.Key, Reason: outcome.Reason(before) + "; " + last.Reason, Err: last.Err}
	if HasNodeReason(before) || HasNodeReason(err) {
		return nodeRefusal{all}
	}
	return all
}

func (c *Client) newRequest(ctx context.Context, call call, t target, body []byte) (*http.Request, error) {
	base := url.URL{Scheme: "http", Host: t.dial} // String escapes the % of an IPv6 zone
	request, err := http.NewRequestWithContext(ctx, call.method, base.String()+call.path, bytes.NewReader(body))
	if err != nil {
		return nil, &tenure.InvalidError{Key: call.key, Field: "addr", Value: t.addr, Bound: boundAddr}
	}
	request.Host = t.addr
	if c.token != "" {
		request.Header.Set("Authorization", "Bearer "+c.token)
	}
	for name, values := range call.header {
		request.Header[name] = values
	}
	askTimeout(ctx, request.Header)
	if known := c.pin.Hello(); known.ClusterID != "" {
		request.Header.Set(ClusterHeader, known.ClusterID)
	}
	if body != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	return request, nil
}

// attempt makes the call at one node.
func (c *Client) attempt(ctx context.Context, call call, t target, body []byte) (*http.Response, error) {
	var sent atomic.Bool
	trace := &httptrace.ClientTrace{WroteHeaders: func() { sent.Store(true) }}
	request, err := c.newRequest(httptrace.WithClientTrace(ctx, trace), call, t, body)
	if err != nil {
		return nil, err
	}
	addr := t.String()
	response, err := c.http.Do(request)
	if err != nil {
		return nil, interrupted(ctx, call.key, call.changes() && sent.Load(), "request to "+addr, plain(err))
	}
	if clusters := strings.Split(response.Header.Get(ClusterHeader), " "); clusters[0] != "" && response.StatusCode == http.StatusOK {
		if refused := c.pin.Meet(addr, wire.Hello{NodeID: "at " + addr, ClusterID: clusters[0], Predecessors: clusters[1:]}); refused != nil {
			drain(response.Body)
			return nil, &tenure.UnavailableError{Key: call.key, MaybeApplied: call.changes(), Reason: refused.Message}
		}
	}
	if response.StatusCode == http.StatusOK {
		return response, nil
	}
	defer drain(response.Body)
	c.targets.refer(response.Header)
	return nil, call.refused(addr, response)
}

// plain returns the cause of a failed request without the method and URL which
// package http puts before it.
func plain(err error) error {
	var outer *url.Error
	if errors.As(err, &outer) {
		return outer.Err
	}
	return err
}

// ErrTLSRequired is the cause of a failed plain-text request to a node with TLS. Its
// text is the node's response.
var ErrTLSRequired = errors.New("this port takes TLS only")

// maxRefusal bounds what is read of a refusal.
const maxRefusal = 1 << 20

// refused returns the error of an answer that is no success.
func (call call) refused(addr string, response *http.Response) error {
	var refusal Refusal
	text, err := io.ReadAll(io.LimitReader(response.Body, maxRefusal))
	if err == nil {
		err = json.Unmarshal(text, &refusal)
	}
	if response.StatusCode == http.StatusBadRequest && string(bytes.TrimSpace(text)) == ErrTLSRequired.Error() {
		return &tenure.UnavailableError{Key: call.key, Reason: "request to " + addr, Err: ErrTLSRequired}
	}
	if err != nil || refusal.Code == "" {
		return &tenure.UnavailableError{Key: call.key, MaybeApplied: call.changes(),
			Reason: fmt.Sprintf("%s responded %s (%.100q), which is not a Tenure API response", addr, response.Status, bytes.TrimSpace(text))}
	}
	err = refusal.Err()
	if errors.Is(err, tenure.ErrUnavailable) && response.Header.Get(VotersHeader) != "" {
		err = spareRefusal{err}
	}
	if errors.Is(err, tenure.ErrUnavailable) {
		return nodeRefusal{err}
	}
	return err
}

// drain reads the little that may be left of an answer, so that its connection
// can serve the next call, and closes it.
func drain(body io.ReadCloser) {
	_, _ = io.CopyN(io.Discard, body, 4<<10)
	_ = body.Close()
}

// changes reports whether the call may change something.
func (call call) changes() bool { return call.method != http.MethodGet }

// escapeSegment encodes text as one segment of a path, dots included: a "." or
// ".." on its own would be taken for a step on the way.
func escapeSegment(text string) string {
	return strings.ReplaceAll(url.PathEscape(text), ".", "%2E")
}

func withQuery(path string, query url.Values) string {
	if len(query) == 0 {
		return path
	}
	return path + "?" + query.Encode()
}

// List returns a page of records.
func (c *Client) List(ctx context.Context, l tenure.Listing) (Leases, error) {
	query := url.Values{}
	for name, value := range map[string]string{"prefix": l.Prefix, "owner": l.Owner, "cursor": l.Cursor} {
		if value != "" {
			query.Set(name, value)
		}
	}
	if l.Limit != 0 {
		query.Set("limit", strconv.Itoa(l.Limit))
	}
	return fetch[Leases](ctx, c, call{method: http.MethodGet, path: withQuery("/v1/leases", query)})
}

// Status returns what a node knows of itself and the cluster.
func (c *Client) Status(ctx context.Context) (Status, error) {
	return fetch[Status](ctx, c, call{method: http.MethodGet, path: "/v1/status", local: true})
}

// Members lists the cluster's nodes.
func (c *Client) Members(ctx context.Context) ([]Member, error) {
	answer, err := fetch[Members](ctx, c, call{method: http.MethodGet, path: "/v1/members"})
	return answer.Members, err
}

// Join lets the node that listens at req.Addr into the cluster.
func (c *Client) Join(ctx context.Context, req JoinRequest) error {
	return c.do(ctx, call{method: http.MethodPost, path: "/v1/members", body: req}, nil)
}

// Remove takes a node out of the cluster for good.
func (c *Client) Remove(ctx context.Context, id string) error {
	return c.do(ctx, call{method: http.MethodDelete, path: "/v1/members/" + escapeSegment(id)}, nil)
}

// Transfer hands leadership to the voter with that id, or to any if id is
// empty.
func (c *Client) Transfer(ctx context.Context, id string) error {
	return c.do(ctx, call{method: http.MethodPost, path: "/v1/transfer", body: TransferRequest{ID: id}}, nil)
}

// Configure changes the cluster for all its nodes.
func (c *Client) Configure(ctx context.Context, req ClusterRequest) error {
	return c.do(ctx, call{method: http.MethodPost, path: "/v1/cluster", body: req}, nil)
}

// A Store has a client's listings and releases in the vocabulary's types.
type Store struct{ *Client }

// List returns a page of records.
func (s Store) List(ctx context.Context, l tenure.Listing) (page tenure.Page, err error) {
	answer, err := s.Client.List(ctx, l)
	for _, lease := range answer.Leases {
		page.Views = append(page.Views, tenure.View{Record: lease.Record})
	}
	page.Cursor = answer.Cursor
	return page, err
}

// Release ends tenures that are named by their epochs.
func (s Store) Release(ctx context.Context, req tenure.ReleaseRequest) []tenure.Result {
	ask := ReleaseRequest{Owner: req.Owner}
	for _, e := range req.Endings {
		ask.Tenures = append(ask.Tenures, Ending{Key: e.Key, Epoch: Epoch(e.Epoch)})
	}
	results := make([]tenure.Result, len(req.Endings))
	answers, err := s.Client.Release(ctx, ask)
	for i := range results {
		if results[i].Err = err; err == nil {
			results[i].Err = answers[i].Err
		}
	}
	return results
}
