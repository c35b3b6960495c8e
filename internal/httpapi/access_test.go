package httpapi

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/history"
)

// populated returns a configuration whose state and history have the keys, held by r1/x.
func populated(keys ...string) (Config, *fake) {
	f, log := newFake(), history.Open(history.Config{})
	for i, key := range keys {
		grant := f.Acquire(context.Background(), tenure.AcquireRequest{Owner: "r1/x", Asks: []tenure.Ask{{Key: key, RequestID: "i", TTL: time.Minute}}})[0].Grant
		log.Apply(uint64(i+1), time.Now().Add(-time.Second), []fsm.Result{{Kind: fsm.Acquire, Code: fsm.Granted, Record: grant.Record}})
	}
	return Config{Backend: f, History: log}, f
}

func limitedTo(prefix string) auth.Caller {
	return auth.Caller{Name: "token team", Rules: []auth.Rule{{Role: auth.Lease, Prefix: prefix}}}
}

func TestPrefixRights(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, f := populated("ours/t/a", "theirs/t/a")
		cfg.Caller = func(*http.Request) auth.Caller { return limitedTo("ours/") }
		h := NewHandler(cfg)
		before := f.view("theirs/t/a")
		for _, c := range []struct {
			request, body string
			status        int
		}{
			{"POST /v1/acquire", `{"key":"KEY","owner":"r1/x","request_id":"i","ttl_ms":1000}`, 403},
			{"POST /v1/acquire", `{"owner":"r1/x","ttl_ms":1000,"keys":[{"key":"KEY","request_id":"i"}]}`, 200},
			{"POST /v1/renew", `{"owner":"r1/x","ttl_ms":1000,"tenures":[{"key":"KEY","epoch":1}]}`, 200},
			{"POST /v1/forget", `{"owner":"r1/x","key":"KEY","epoch":1}`, 403},
			{"GET /v1/leases/KEY", "", 403},
			{"GET /v1/lease?key=KEY", "", 403},
			{"GET /v1/leases?prefix=KEY", "", 403},
			{"GET /v1/watch?prefix=KEY", "", 403},
			{"GET /v1/watch?key=KEY", "", 403},
			{"GET /v1/history?key=KEY", "", 403},
			{"GET /?key=KEY", "", 200},
			{"GET /?prefix=KEY", "", 200},
			{"POST /v1/release", `{"owner":"r1/x","tenures":[{"key":"KEY","epoch":1}]}`, 200},
		} {
			for key, denied := range map[string]bool{"ours/t/a": false, "theirs/t/a": true} {
				method, path, _ := strings.Cut(strings.ReplaceAll(c.request, "KEY", key), " ")
				w := httptest.NewRecorder()
				h.ServeHTTP(w, httptest.NewRequestWithContext(deadline(t, time.Second), method, path, strings.NewReader(strings.ReplaceAll(c.body, "KEY", key))))
				body := w.Body.String()
				if strings.Contains(body, "permission denied") != denied || denied && (w.Code != c.status || strings.Contains(body, "r1/x")) || !denied && w.Code != 200 {
					t.Errorf("%s for %s: %d %s", c.request, key, w.Code, body)
				}
			}
		}
		if after := f.view("theirs/t/a"); after.Record != before.Record {
			t.Errorf("the other team's key changed: %+v", after)
		}
		for _, path := range []string{"/v1/leases", "/", "/?owner=r1", "/?key=a"} {
			if body := ask(h, "GET", path, "").Body.String(); strings.Contains(body, "theirs") || !strings.Contains(body, "ours/t/a") {
				t.Errorf("%s: %s", path, body)
			}
		}
	})
}

func TestWatchIsLimitedToPrefixAndEndsWithIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, f := populated()
		revoked := time.Now().Add(time.Minute)
		cfg.Caller = func(*http.Request) auth.Caller {
			if time.Now().Before(revoked) {
				return limitedTo("ours/")
			}
			return limitedTo("other/")
		}
		time.AfterFunc(time.Second, func() {
			f.Acquire(t.Context(), tenure.AcquireRequest{Owner: "o", Asks: []tenure.Ask{{Key: "theirs/a", RequestID: "i", TTL: time.Second}, {Key: "ours/a", RequestID: "i", TTL: time.Second}}})
		})
		r, w := httptest.NewRequestWithContext(deadline(t, time.Hour), "GET", "/v1/watch", nil), httptest.NewRecorder()
		r.Header.Set("Authorization", "Bearer token")
		NewHandler(cfg).ServeHTTP(w, r)
		if body := w.Body.String(); time.Since(revoked) > recheckInterval || strings.Contains(body, "theirs") || !strings.Contains(body, "ours/a") {
			t.Errorf("ended %v after the revocation, with %s", time.Since(revoked), body)
		}
	})
}
