package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/history"
	"example.com/tenure/internal/input"
)

const (
	// DefaultHistory is how many events a history request returns by default.
	DefaultHistory = 100
	// catchUpTime is how long a history request waits for a leader to confirm that
	// the node is up to date. After that, the response reports a gap up to the present.
	catchUpTime = 2 * time.Second
)

var errNoHistory = &tenure.UnavailableError{Reason: "history is disabled on this node"}

// keyHistory serves GET /v1/history.
func (s *server) keyHistory(r *request) (any, error) {
	values, err := query(r, "key", "at", "before", "limit")
	if err != nil {
		return nil, err
	}
	q, err := historyQuery(values)
	if err != nil {
		return nil, err
	}
	return s.readHistory(r, q)
}

func historyQuery(values url.Values) (q history.Query, err error) {
	q = history.Query{Key: values.Get("key"), Limit: DefaultHistory}
	if text := values.Get("at"); text != "" {
		// An exact time may be slightly ahead of this node's clock.
		if q.At, err = time.Parse(time.RFC3339, text); err != nil || time.Until(q.At) > time.Minute {
			if q.At, err = input.Time("at", text, time.Now().UTC()); err != nil {
				return q, err
			}
		}
	}
	if text := values.Get("before"); text != "" {
		if q.Before, err = strconv.ParseUint(text, 10, 64); err != nil {
			return q, invalid("before", shown([]byte(text)), "a log index")
		}
	}
	if text := values.Get("limit"); text != "" {
		if q.Limit, err = strconv.Atoi(text); err != nil || q.Limit < 1 || q.Limit > history.MaxLimit {
			return q, invalid("limit", shown([]byte(text)), fmt.Sprintf("from 1 to %d", history.MaxLimit))
		}
	}
	return q, tenure.ValidateKey(q.Key)
}

func (s *server) readHistory(r *request, q history.Query) (history.Page, error) {
	if err := cmp.Or(r.guard.Key("history", q.Key, auth.Read), r.spend(q.Limit*itemMemory)); err != nil {
		return history.Page{}, err
	}
	if s.history == nil {
		return history.Page{}, errNoHistory
	}
	ctx, cancel := bounded(r, 0)
	defer cancel()
	page, err := s.history.Query(ctx, q, s.currentTenure(r, q.Key))
	if err != nil {
		return history.Page{}, reading(err)
	}
	return page, nil
}

// currentTenure returns nil if the node cannot confirm that it is up to date. It uses
// List, which unlike Get makes this node apply everything that was acknowledged.
func (s *server) currentTenure(r *request, key string) *history.Tenure {
	if s.backend.Ready() != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.Context(), min(catchUpTime, r.timeout/2))
	defer cancel()
	view, err := findRecord(ctx, r.keys, key)
	switch {
	case err != nil:
		return nil
	case view == nil || !view.Record.Held:
		return &history.Tenure{}
	}
	return &history.Tenure{Owner: view.Record.Owner, Epoch: view.Record.Epoch}
}

// findRecord returns nil for a key without a record, which Get reports as free.
func findRecord(ctx context.Context, keys guardedKeys, key string) (*tenure.View, error) {
	page, err := keys.List(ctx, tenure.Listing{Prefix: key, Limit: 1})
	if err != nil || len(page.Views) == 0 || page.Views[0].Record.Key != key {
		return nil, err
	}
	return &page.Views[0], nil
}

// History returns a page of a key's history, as one node recorded it.
func (c *Client) History(ctx context.Context, q history.Query) (history.Page, error) {
	values := url.Values{"key": {q.Key}, "limit": {strconv.Itoa(q.Limit)}, "before": {strconv.FormatUint(q.Before, 10)}}
	if !q.At.IsZero() {
		values.Set("at", q.At.Format(time.RFC3339Nano))
	}
	return fetch[history.Page](ctx, c, call{method: http.MethodGet, path: withQuery("/v1/history", values), key: q.Key})
}
