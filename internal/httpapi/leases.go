package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
)

// An AcquireRequest is the body of POST /v1/acquire: one key, or many in Keys.
type AcquireRequest struct {
	Key        string            `json:"key,omitempty"`
	Owner      string            `json:"owner"`
	RequestID  string            `json:"request_id,omitempty"`
	TTLMillis  int64             `json:"ttl_ms"`
	WaitMillis int64             `json:"wait_ms,omitempty"`
	OneOff     bool              `json:"one_off,omitempty"` // as [tenure.Ask] has it
	Keys       Items[AcquireKey] `json:"keys,omitempty"`    // instead of Key and RequestID
	Unrecorded bool              `json:"unrecorded,omitempty"`
}

// An AcquireKey is one of many keys to acquire.
type AcquireKey struct {
	Key       string `json:"key"`
	RequestID string `json:"request_id"`
}

// A RenewRequest is the body of POST /v1/renew.
type RenewRequest struct {
	Owner     string        `json:"owner"`
	TTLMillis int64         `json:"ttl_ms"`
	Tenures   Items[Tenure] `json:"tenures"`
}

// A ReleaseRequest is the body of POST /v1/release.
type ReleaseRequest struct {
	Owner   string        `json:"owner"`
	Tenures Items[Ending] `json:"tenures"`
	Forget  bool          `json:"forget,omitempty"`
}

// A ForgetRequest is the body of POST /v1/forget.
type ForgetRequest struct {
	Key   string `json:"key"`
	Owner string `json:"owner"`
	Epoch Epoch  `json:"epoch"`
}

// A Tenure names a tenure of a known owner.
type Tenure struct {
	Key   string `json:"key"`
	Epoch Epoch  `json:"epoch"`
}

// An Ending names a tenure to release by its epoch or, where the outcome of the
// acquire never became known, by its request id.
type Ending struct {
	Key       string     `json:"key"`
	Epoch     Epoch      `json:"epoch,omitempty"`
	RequestID string     `json:"request_id,omitempty"`
	Successor *Successor `json:"successor,omitempty"`
}

// A Successor is whom a release gives the key to, a [tenure.Successor].
type Successor struct {
	Owner     string `json:"owner"`
	RequestID string `json:"request_id"`
	TTLMillis int64  `json:"ttl_ms"`
}

// commands returns the routes of the log commands.
func (s *server) commands() []route {
	return []route{
		{http.MethodPost, "/v1/acquire", auth.Lease, s.acquire},
		{http.MethodPost, "/v1/renew", auth.Lease, taking(s.renew)},
		{http.MethodPost, "/v1/release", auth.Lease, taking(s.release)},
		{http.MethodPost, "/v1/forget", auth.Lease, taking(s.forget)},
	}
}

// acquire answers POST /v1/acquire, in both its forms.
func (s *server) acquire(r *request) (any, error) {
	var body AcquireRequest
	if err := read(r, &body); err != nil {
		return nil, err
	}
	spans, err := s.spans(body.Owner, body.TTLMillis, body.WaitMillis)
	if err != nil {
		return nil, about(body.Key, err)
	}
	part := PartItems
	if spans.wait > 0 {
		part = MaxItems // all keys must queue together
		leave, err := s.enterLong()
		if err != nil {
			return nil, err
		}
		defer leave()
	}
	if err := r.spendItems(len(body.Keys), part); err != nil {
		return nil, err
	}
	asks, err := body.asks(spans)
	if err != nil {
		return nil, err
	}
	ctx, cancel := bounded(r, spans.wait)
	defer cancel()
	acquire := func(asks []tenure.Ask) []tenure.Result {
		return r.keys.Acquire(ctx, tenure.AcquireRequest{Owner: body.Owner, Asks: asks})
	}
	if body.Keys == nil {
		return s.one(acquire(asks))
	}
	return inParts(s, r, asks, part, acquire)
}

// asks returns the keys of either form.
func (b *AcquireRequest) asks(spans spans) ([]tenure.Ask, error) {
	if b.Keys == nil {
		return []tenure.Ask{{Key: b.Key, RequestID: b.RequestID, TTL: spans.ttl, Wait: spans.wait, OneOff: b.OneOff, Unrecorded: b.Unrecorded}}, nil
	}
	switch {
	case b.Key != "":
		return nil, invalid("key", shown([]byte(b.Key)), "omitted if keys is set")
	case b.RequestID != "":
		return nil, invalid("request_id", shown([]byte(b.RequestID)), "omitted if keys is set: each key has its own")
	}
	asks := make([]tenure.Ask, len(b.Keys))
	for i, k := range b.Keys {
		asks[i] = tenure.Ask{Key: k.Key, RequestID: k.RequestID, TTL: spans.ttl, Wait: spans.wait, OneOff: b.OneOff, Unrecorded: b.Unrecorded}
	}
	return asks, nil
}

// renew answers POST /v1/renew.
func (s *server) renew(ctx context.Context, r *request, body *RenewRequest) (any, error) {
	spans, err := s.spans(body.Owner, body.TTLMillis, 0)
	if err != nil {
		return nil, err
	}
	if err := checkTenures(r, body.Tenures); err != nil {
		return nil, err
	}
	renewals := make([]tenure.Renewal, len(body.Tenures))
	for i, t := range body.Tenures {
		renewals[i] = tenure.Renewal{Key: t.Key, Epoch: uint64(t.Epoch), TTL: spans.ttl}
	}
	return inParts(s, r, renewals, PartItems, func(renewals []tenure.Renewal) []tenure.Result {
		return r.keys.Renew(ctx, tenure.RenewRequest{Owner: body.Owner, Renewals: renewals})
	})
}

// release answers POST /v1/release.
func (s *server) release(ctx context.Context, r *request, body *ReleaseRequest) (any, error) {
	if err := tenure.ValidateOwner(body.Owner); err != nil {
		return nil, err
	}
	if err := checkTenures(r, body.Tenures); err != nil {
		return nil, err
	}
	endings := make([]tenure.Ending, len(body.Tenures))
	for i, t := range body.Tenures {
		if body.Forget && t.RequestID != "" {
			return nil, invalid(fmt.Sprintf("tenures[%d].request_id", i), shown([]byte(t.RequestID)), "omitted if forget is true, which requires an epoch")
		}
		endings[i] = tenure.Ending{Key: t.Key, Epoch: uint64(t.Epoch), RequestID: t.RequestID}
		if next := t.Successor; next != nil {
			spans, err := s.spans(next.Owner, next.TTLMillis, 0)
			if err != nil {
				return nil, about(t.Key, err)
			}
			endings[i].Successor = tenure.Successor{Owner: next.Owner, RequestID: next.RequestID, TTL: spans.ttl}
		}
	}
	return inParts(s, r, endings, PartItems, func(endings []tenure.Ending) []tenure.Result {
		return r.keys.Release(ctx, tenure.ReleaseRequest{Owner: body.Owner, Endings: endings, Forget: body.Forget})
	})
}

// checkTenures refuses tenures that are left out, or too many for the node's memory.
func checkTenures[T any](r *request, tenures Items[T]) error {
	if tenures == nil {
		return invalid("tenures", "left out", "an array of tenures, which may be empty")
	}
	return r.spendItems(len(tenures), PartItems)
}

// forget answers POST /v1/forget.
func (s *server) forget(ctx context.Context, r *request, body *ForgetRequest) (any, error) {
	if err := tenure.ValidateOwner(body.Owner); err != nil {
		return nil, about(body.Key, err)
	}
	tenures := []tenure.Tenure{{Key: body.Key, Epoch: uint64(body.Epoch)}}
	return s.one(r.keys.Forget(ctx, tenure.ForgetRequest{Owner: body.Owner, Tenures: tenures}))
}

// one returns the answer to a request for one key.
func (s *server) one(results []tenure.Result) (any, error) {
	if len(results) != 1 {
		return nil, miscounted(len(results), 1)
	}
	if err := results[0].Err; err != nil {
		return nil, s.named(err)
	}
	return GrantOf(results[0].Grant), nil
}

// many returns the answer to a request of many items.
func (s *server) many(results []tenure.Result, want int) (any, error) {
	if len(results) != want {
		return nil, miscounted(len(results), want)
	}
	answer := Results{Results: make([]Result, len(results))}
	for i, result := range results {
		if result.Err != nil {
			answer.Results[i] = Result{Err: s.named(result.Err)}
			continue
		}
		answer.Results[i] = Result{Grant: GrantOf(result.Grant)}
	}
	return answer, nil
}

func miscounted(got, want int) error {
	return &tenure.UnavailableError{MaybeApplied: true, Reason: fmt.Sprintf("the node returned %d results for %d items", got, want)}
}

// spans are the lengths of time in a request, and what of it is checked before
// its items are.
type spans struct {
	ttl, wait time.Duration
}

// spans checks what all items of a request have in common. A TTL above the
// cluster's largest is up to the backend, which has the last word there.
func (s *server) spans(owner string, ttlMillis, waitMillis int64) (spans, error) {
	if err := tenure.ValidateOwner(owner); err != nil {
		return spans{}, err
	}
	if ttlMillis < tenure.MinTTL.Milliseconds() || ttlMillis > tenure.MaxTTL.Milliseconds() {
		return spans{}, s.badTTL(ttlMillis)
	}
	if most := tenure.MaxWait.Milliseconds(); waitMillis < 0 || waitMillis > most {
		return spans{}, invalid("wait_ms", strconv.FormatInt(waitMillis, 10), fmt.Sprintf("from 0 to %d", most))
	}
	return spans{ttl: time.Duration(ttlMillis) * time.Millisecond, wait: time.Duration(waitMillis) * time.Millisecond}, nil
}

func (s *server) badTTL(millis int64) error {
	largest := cmp.Or(s.backend.Status().LargestTTL, tenure.MaxTTL)
	return invalid("ttl_ms", strconv.FormatInt(millis, 10), fmt.Sprintf("from %d to %d", tenure.MinTTL.Milliseconds(), largest.Milliseconds()))
}

// named returns the error of an item with the API's names and units.
func (s *server) named(err error) error {
	var malformed *tenure.InvalidError
	if errors.As(err, &malformed) && malformed.Field == "ttl" {
		if ttl, notOne := time.ParseDuration(malformed.Value); notOne == nil {
			return about(malformed.Key, s.badTTL(ttl.Milliseconds()))
		}
	}
	return err
}

// about adds the key to an error that the key is not the reason of.
func about(key string, err error) error {
	var malformed *tenure.InvalidError
	if tenure.ValidateKey(key) == nil && errors.As(err, &malformed) {
		malformed.Key = key
	}
	return err
}

// get answers GET /v1/leases/{key}.
func (s *server) get(ctx context.Context, r *request) (any, error) {
	if err := tenure.ValidateKey(r.name); err != nil {
		return nil, err
	}
	view, err := r.keys.Get(ctx, r.name)
	if err != nil {
		return nil, reading(err)
	}
	return LeaseOf(view), nil
}

// getByQuery serves GET /v1/lease?key=KEY, for keys that a proxy would normalize in a path.
func (s *server) getByQuery(r *request) (any, error) {
	values, err := query(r, "key")
	if err != nil {
		return nil, err
	}
	r.name = values.Get("key")
	ctx, cancel := bounded(r, 0)
	defer cancel()
	return s.get(ctx, r)
}

// list answers GET /v1/leases.
func (s *server) list(r *request) (any, error) {
	listing, err := listing(r)
	if err != nil {
		return nil, err
	}
	if err := r.spend(listing.Limit * itemMemory); err != nil {
		return nil, err
	}
	ctx, cancel := bounded(r, 0)
	defer cancel()
	page, err := r.keys.List(ctx, listing)
	if err != nil {
		return nil, reading(err)
	}
	leases := make([]Lease, len(page.Views))
	for i, view := range page.Views {
		leases[i] = LeaseOf(view)
	}
	return Leases{Leases: leases, Cursor: page.Cursor}, nil
}

// listing reads the query of a list.
func listing(r *request) (tenure.Listing, error) {
	values, err := query(r, "prefix", "owner", "limit", "cursor")
	if err != nil {
		return tenure.Listing{}, err
	}
	l := tenure.Listing{Prefix: values.Get("prefix"), Owner: values.Get("owner"), Cursor: values.Get("cursor"), Limit: tenure.DefaultListing}
	if values.Has("limit") {
		given := values.Get("limit")
		l.Limit, err = strconv.Atoi(given)
		if err != nil || l.Limit == 0 { // which is no number of records, but the default of a Listing
			return l, invalid("limit", shown([]byte(given)), fmt.Sprintf("from 1 to %d", tenure.MaxListing))
		}
	}
	return l, l.Validate()
}

// Acquire asks for one key; req.Keys must be empty. A retry with the same
// request id is always safe.
func (c *Client) Acquire(ctx context.Context, req AcquireRequest) (Grant, error) {
	return fetch[Grant](ctx, c, call{method: http.MethodPost, path: "/v1/acquire", key: req.Key, body: req, idempotent: true})
}

// Renew extends tenures; the results are in their order.
func (c *Client) Renew(ctx context.Context, req RenewRequest) ([]Result, error) {
	req.Tenures = append([]Tenure{}, req.Tenures...) // none is an empty array, not null
	return c.results(ctx, call{method: http.MethodPost, path: "/v1/renew", body: req, idempotent: true}, len(req.Tenures))
}

// Release ends tenures; the results are in their order.
func (c *Client) Release(ctx context.Context, req ReleaseRequest) ([]Result, error) {
	req.Tenures = append([]Ending{}, req.Tenures...)
	return c.results(ctx, call{method: http.MethodPost, path: "/v1/release", body: req}, len(req.Tenures))
}

func (c *Client) results(ctx context.Context, what call, want int) ([]Result, error) {
	answer, err := fetch[Results](ctx, c, what)
	if err != nil {
		return nil, err
	}
	if got := len(answer.Results); got != want {
		return nil, &tenure.UnavailableError{MaybeApplied: true, Reason: "the response has " + strconv.Itoa(got) + " results for " + strconv.Itoa(want) + " items"}
	}
	return answer.Results, nil
}

// Forget raises the forgotten epoch of the key to the tenure's epoch.
func (c *Client) Forget(ctx context.Context, req ForgetRequest) (Grant, error) {
	return fetch[Grant](ctx, c, call{method: http.MethodPost, path: "/v1/forget", key: req.Key, body: req})
}
