package httpapi

import (
	"encoding/json"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Requests as early clients, editors and proxies send them.
func TestAcceptedRequestForms(t *testing.T) {
	h := NewHandler(Config{Backend: newFake()})
	for _, c := range []struct{ method, path, body, want string }{
		{"POST", "/v1/acquire", "\ufeff" + `{"key":"a//b","owner":"r","request_id":"a","ttl_ms":1000}`, `"held":true`},
		{"GET", "/v1/lease?key=a%2F%2Fb", "", `"key":"a//b","owner":"r"`},
		{"POST", "/v1/renew", `{"owner":"r","ttl_ms":1000,"tenures":[{"key":"a//b","epoch":"1"}]}`, `"ttl_ms":1000`},
		{"POST", "/v1/forget", `{"owner":"r","key":"a//b","epoch":"1"}`, `"forgotten_at_epoch":1`},
		{"POST", "/v1/release", `{"owner":"r","tenures":[{"key":"a//b","epoch":"1"}]}`, `"held":false`},
		{"GET", "/v1/status", "{}", `"id":"n1"`},
		{"OPTIONS", "/readyz", "", `"id":"n1"`},
	} {
		if w := ask(h, c.method, c.path, c.body); w.Code != 200 || !strings.Contains(w.Body.String(), c.want) {
			t.Errorf("%s %s: %d %s", c.method, c.path, w.Code, w.Body)
		}
	}
	if w := ask(h, "GET", "/v1/status", strings.Repeat(" ", maxIgnoredBody+1)); w.Code != 400 {
		t.Errorf("GET with a large body: %d", w.Code)
	}
}

func TestBareEventIDReportsMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := httptest.NewRequestWithContext(deadline(t, time.Second), "GET", "/v1/watch", nil)
		r.Header.Set("Last-Event-ID", "6")
		w := httptest.NewRecorder()
		NewHandler(Config{Backend: newFake()}).ServeHTTP(w, r)
		if !strings.Contains(w.Body.String(), "event: missed") || w.Header().Get("X-Accel-Buffering") != "no" {
			t.Errorf("%d %v %s", w.Code, w.Header(), w.Body)
		}
	})
}

func TestLargeRequestIsProcessedInParts(t *testing.T) {
	request := AcquireRequest{Owner: "r", TTLMillis: 1000}
	for i := range PartItems + 1 {
		request.Keys = append(request.Keys, AcquireKey{Key: strconv.Itoa(i), RequestID: "a"})
	}
	body, _ := json.Marshal(request)
	var got Results
	w := ask(NewHandler(Config{Backend: newFake()}), "POST", "/v1/acquire", string(body))
	if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || len(got.Results) != len(request.Keys) {
		t.Fatalf("%d results, %v", len(got.Results), err)
	}
	for i, r := range got.Results {
		if r.Grant.Record.Key != strconv.Itoa(i) {
			t.Fatalf("result %d: %+v", i, r)
		}
	}
}
