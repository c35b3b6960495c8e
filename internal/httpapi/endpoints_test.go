package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pgregory.net/rapid"

	"example.com/tenure"
	"example.com/tenure/internal/leaktest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// ask sends one request and returns the answer.
func ask(h http.Handler, method, target, body string, header ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// A step is a request and the whole answer to it.
type step struct {
	request string // METHOD TARGET
	body    string
	status  int
	answer  string
}

func (s step) run(t *testing.T, h http.Handler) {
	t.Helper()
	method, target, _ := strings.Cut(s.request, " ")
	w := ask(h, method, target, s.body)
	if w.Code != s.status || strings.TrimSpace(w.Body.String()) != s.answer {
		t.Errorf("%s %s\nis  %d %s\nnot %d %s", s.request, s.body, w.Code, w.Body, s.status, s.answer)
	}
	if kind := w.Header().Get("Content-Type"); kind != "application/json" {
		t.Errorf("%s: Content-Type %q", s.request, kind)
	}
}

// held and free are a record as answers have it.
func held(key, owner string, epoch, forgotten uint64) string {
	return inJSON(tenure.Record{Key: key, Owner: owner, Epoch: epoch, ForgottenAtEpoch: forgotten, Held: true})
}

func free(key, owner string, epoch, forgotten uint64) string {
	return inJSON(tenure.Record{Key: key, Owner: owner, Epoch: epoch, ForgottenAtEpoch: forgotten})
}

func inJSON(r tenure.Record) string {
	buffer, err := encode(r)
	if err != nil {
		panic(err)
	}
	return strings.TrimSpace(buffer.String())
}

// The story of two keys, byte for byte as the documentation shows it.
func TestStory(t *testing.T) {
	h := NewHandler(Config{Backend: newFake()})
	for _, s := range []step{
		{"GET /v1/leases/t1", "", 200,
			`{"record":` + free("t1", "", 0, 0) + `,"ttl_ms":0,"expired":false,"remaining_ms":0}`},
		{"POST /v1/acquire", `{"key":"t1","owner":"r1/ab12","request_id":"a","ttl_ms":10000,"wait_ms":0}`, 200,
			`{"record":` + held("t1", "r1/ab12", 1, 0) + `,"ttl_ms":10000}`},
		{"POST /v1/acquire", `{"key":"t1","owner":"r1/ab12","request_id":"a","ttl_ms":10000}`, 200, // a retry
			`{"record":` + held("t1", "r1/ab12", 1, 0) + `,"ttl_ms":10000}`},
		{"POST /v1/acquire", `{"key":"t1","owner":"r2/cd34","request_id":"b","ttl_ms":10000}`, 409,
			`{"error":"held","message":"t1: held by r1/ab12 at epoch 1, which expires in 1.5s unless it is renewed: wait or try again",` +
				`"record":` + held("t1", "r1/ab12", 1, 0) + `,"remaining_ms":1501}`},
		{"POST /v1/acquire", `{"owner":"r2/cd34","ttl_ms":5000,"keys":[{"key":"t2","request_id":"c"},{"key":"t1","request_id":"d"},{"key":"","request_id":"e"}]}`, 200,
			`{"results":[{"record":` + held("t2", "r2/cd34", 1, 0) + `,"ttl_ms":5000},` +
				`{"error":"held","message":"t1: held by r1/ab12 at epoch 1, which expires in 1.5s unless it is renewed: wait or try again",` +
				`"record":` + held("t1", "r1/ab12", 1, 0) + `,"remaining_ms":1501},` +
				`{"error":"invalid","message":"invalid key \"\": must be 1 to 512 bytes of UTF-8 without control characters","field":"key","value":"\"\"","bound":"1 to 512 bytes of UTF-8 without control characters"}]}`},
		{"POST /v1/renew", `{"owner":"r1/ab12","ttl_ms":20000,"tenures":[{"key":"t1","epoch":1},{"key":"t2","epoch":1}]}`, 200,
			`{"results":[{"record":` + held("t1", "r1/ab12", 1, 0) + `,"ttl_ms":20000},` +
				`{"error":"lost","message":"t2: the tenure of r1/ab12 (epoch 1) is over: held by r2/cd34 at epoch 1: acquire the key again",` +
				`"record":` + held("t2", "r2/cd34", 1, 0) + `,"key":"t2","owner":"r1/ab12","epoch":1}]}`},
		{"GET /v1/leases/t1", "", 200,
			`{"record":` + held("t1", "r1/ab12", 1, 0) + `,"ttl_ms":20000,"expired":false,"remaining_ms":10000}`},
		{"POST /v1/forget", `{"key":"t1","owner":"r1/ab12","epoch":1}`, 200,
			`{"record":` + held("t1", "r1/ab12", 1, 1) + `,"ttl_ms":20000}`},
		{"POST /v1/forget", `{"key":"t1","owner":"r1/ab12","epoch":2}`, 410,
			`{"error":"lost","message":"t1: the tenure of r1/ab12 (epoch 2) is over: held by r1/ab12 at epoch 1: acquire the key again",` +
				`"record":` + held("t1", "r1/ab12", 1, 1) + `,"key":"t1","owner":"r1/ab12","epoch":2}`},
		{"POST /v1/release", `{"owner":"r2/cd34","tenures":[{"key":"t2","request_id":"c"}]}`, 200,
			`{"results":[{"record":` + free("t2", "r2/cd34", 1, 0) + `,"ttl_ms":0}]}`},
		{"POST /v1/release", `{"owner":"r2/cd34","tenures":[{"key":"t2","epoch":1}],"forget":true}`, 200,
			`{"results":[{"error":"lost","message":"t2: the tenure of r2/cd34 (epoch 1) is over: free, last at epoch 1: acquire the key again",` +
				`"record":` + free("t2", "r2/cd34", 1, 0) + `,"key":"t2","owner":"r2/cd34","epoch":1}]}`},
		{"GET /v1/leases?limit=1", "", 200,
			`{"leases":[{"record":` + held("t1", "r1/ab12", 1, 1) + `,"ttl_ms":20000,"expired":false,"remaining_ms":10000}],"cursor":"t1"}`},
		{"GET /v1/leases?limit=1&cursor=t1", "", 200,
			`{"leases":[{"record":` + free("t2", "r2/cd34", 1, 0) + `,"ttl_ms":0,"expired":false,"remaining_ms":0}]}`},
		{"GET /v1/leases?owner=r2%2Fcd34", "", 200, `{"leases":[]}`},
		{"GET /v1/leases?prefix=x", "", 200, `{"leases":[]}`},
		{"POST /v1/renew", `{"owner":"r1/ab12","ttl_ms":20000,"tenures":[]}`, 200, `{"results":[]}`},
		{"GET /v1/status", "", 200,
			`{"id":"n1","incarnation":"a1","cluster_id":"c0ffee","addr":"127.0.0.1:7400","version":"test","role":"leader","leader":"n1","leader_addr":"127.0.0.1:7400",` +
				`"term":3,"commit_index":4,"applied_index":4,"checksum":"0000000000000abc","largest_ttl_ms":3600000,"records":2,"held":0,"waiting":0,` +
				`"members":[{"id":"n1","incarnation":"a1","addr":"127.0.0.1:7400","voter":true,"leader":true,"reachable":false,"version":"","behind":0},{"id":"n2","incarnation":"b2","addr":"127.0.0.1:7401","voter":true,"leader":false,"reachable":false,"version":"","behind":0}]}`},
		{"POST /v1/release", `{"owner":"r1/ab12","tenures":[{"key":"t1","epoch":1,"successor":{"owner":"r3/ef56","request_id":"f","ttl_ms":30000}}]}`, 200,
			`{"results":[{"record":` + held("t1", "r3/ef56", 2, 1) + `,"ttl_ms":30000}]}`},
	} {
		s.run(t, h)
	}
}

func TestClusterVerbs(t *testing.T) {
	f := newFake()
	h := NewHandler(Config{Backend: f})
	const n1 = `{"id":"n1","incarnation":"a1","addr":"127.0.0.1:7400","voter":true,"leader":`
	for _, s := range []step{
		{"POST /v1/members", `{"id":"n/3","addr":"127.0.0.1:7402","nonvoter":true}`, 200, `{}`},
		{"DELETE /v1/members/n2", "", 200, `{}`},
		{"GET /v1/members", "", 200, `{"members":[` + n1 + `true,"reachable":false,"version":"","behind":0},{"id":"n/3","incarnation":"","addr":"127.0.0.1:7402","voter":false,"leader":false,"reachable":false,"version":"","behind":0}]}`},
		{"POST /v1/transfer", `{"id":"n/3"}`, 200, `{}`},
		{"GET /v1/members", "", 200, `{"members":[` + n1 + `false,"reachable":false,"version":"","behind":0},{"id":"n/3","incarnation":"","addr":"127.0.0.1:7402","voter":false,"leader":true,"reachable":false,"version":"","behind":0}]}`},
		{"POST /v1/transfer", `{}`, 200, `{}`},
		{"DELETE /v1/members/n%2F3", "", 200, `{}`},
		{"GET /v1/members", "", 200, `{"members":[` + n1 + `false,"reachable":false,"version":"","behind":0}]}`},
		{"GET /healthz", "", 200, `{"id":"n1","role":"leader"}`},
		{"GET /readyz", "", 200, `{"id":"n1","role":"leader"}`},
	} {
		s.run(t, h)
	}
	f.notReady = &tenure.UnavailableError{Reason: "no leader is known"}
	step{"GET /readyz", "", 503, `{"error":"unavailable","message":"unavailable (not applied): no leader is known",` +
		`"maybe_applied":false,"reason":"no leader is known"}`}.run(t, h)
	step{"GET /healthz", "", 200, `{"id":"n1","role":"leader"}`}.run(t, h)
}

// A node without a leader says what each caller knows. What only reads was not
// applied.
func TestUnavailable(t *testing.T) {
	f := newFake()
	f.broken = &tenure.UnavailableError{Key: "t1", MaybeApplied: true, Reason: "no leader"}
	h := NewHandler(Config{Backend: f})
	const maybe = `{"error":"unavailable","message":"t1: unavailable (may have been applied): no leader","maybe_applied":true,"key":"t1","reason":"no leader"}`
	const not = `{"error":"unavailable","message":"t1: unavailable (not applied): no leader","maybe_applied":false,"key":"t1","reason":"no leader"}`
	for _, s := range []step{
		{"POST /v1/acquire", `{"key":"t1","owner":"r1","request_id":"a","ttl_ms":10000}`, 503, maybe},
		{"POST /v1/renew", `{"owner":"r1","ttl_ms":10000,"tenures":[{"key":"t1","epoch":1}]}`, 200, `{"results":[` + maybe + `]}`},
		{"POST /v1/forget", `{"key":"t1","owner":"r1","epoch":1}`, 503, maybe},
		{"GET /v1/leases/t1", "", 503, not},
		{"GET /v1/leases", "", 503, not},
		{"GET /v1/members", "", 503, not},
		{"GET /v1/watch", "", 503, not},
		{"DELETE /v1/members/n1", "", 503, maybe},
	} {
		s.run(t, h)
	}
}

// Keys are compared byte for byte, whatever a path usually does to them.
func TestKeysInPaths(t *testing.T) {
	h := NewHandler(Config{Backend: newFake()})
	for _, c := range []struct{ path, key string }{
		{"a/b", "a/b"},
		{"a%2Fb", "a/b"},
		{"a%2fb", "a/b"},
		{"a//b", "a//b"},
		{"/", "/"},
		{"%2e%2E", ".."},
		{"..", ".."},
		{"a/../b", "a/../b"},
		{"./", "./"},
		{"%25", "%"},
		{"%252F", "%2F"},
		{"%C3%BC", "ü"},
		{"u%CC%88", "u\u0308"}, // not composed
		{"a%20b", "a b"},
		{"a+b", "a+b"},
		{"a;b=c", "a;b=c"},
		{"%3Fa%23b", "?a#b"},
	} {
		w := ask(h, "GET", "/v1/leases/"+c.path, "")
		want := `{"record":` + free(c.key, "", 0, 0) + `,"ttl_ms":0,"expired":false,"remaining_ms":0}`
		if got := strings.TrimSpace(w.Body.String()); w.Code != 200 || got != want {
			t.Errorf("GET %s\nis  %d %s\nnot 200 %s", c.path, w.Code, got, want)
		}
	}
}

func TestHead(t *testing.T) {
	h := NewHandler(Config{Backend: newFake()})
	for target, status := range map[string]int{"/healthz": 200, "/v1/status": 200, "/v1/leases/k": 200, "/v1/watch": 405, "/v1/backup": 405, "/v1/acquire": 405} {
		if w := ask(h, "HEAD", target, ""); w.Code != status {
			t.Errorf("HEAD %s is %d, not %d", target, w.Code, status)
		}
	}
}

// A reader is a backend whose listings take a moment, and knows how many of a fleet there were at once.
type reader struct {
	*fake
	now, most atomic.Int32
}

func (r *reader) List(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	if l.Prefix != "" {
		if now := r.now.Add(1); now > r.most.Load() {
			r.most.Store(now)
		}
		defer r.now.Add(-1)
		time.Sleep(10 * time.Millisecond)
	}
	return r.fake.List(ctx, l)
}

// However many ask for the page, a fleet, which may be large, is in memory once.
func TestPagesReadAFleetOnce(t *testing.T) {
	backend := &reader{fake: newFake()}
	backend.records["books/m/r1/a?addr=x"] = &fakeRecord{Record: tenure.Record{Key: "books/m/r1/a?addr=x", Owner: "r1/a", Epoch: 1, Held: true}}
	h := NewHandler(Config{Backend: backend})
	var wg sync.WaitGroup
	for range 20 {
		wg.Go(func() {
			if w := ask(h, "GET", "/", ""); !strings.Contains(w.Body.String(), "?fleet=books") {
				t.Errorf("the page is %d %s", w.Code, w.Body)
			}
		})
	}
	wg.Wait()
	if most := backend.most.Load(); most != 1 {
		t.Errorf("%d requests read the fleet at once", most)
	}
}

// over sends an error as a refusal and makes it again.
func over(t *testing.T, err error) error {
	t.Helper()
	raw, failed := json.Marshal(RefusalOf(err))
	if failed != nil {
		t.Fatal(failed)
	}
	var r Refusal
	if failed := json.Unmarshal(raw, &r); failed != nil {
		t.Fatal(failed)
	}
	if r.Message != err.Error() {
		t.Errorf("message %q of %q", r.Message, err)
	}
	return r.Err()
}

// Each kind of error comes out of a refusal as it went in, to the last field.
func TestErrorsSurviveTheWire(t *testing.T) {
	record := tenure.Record{Key: "t1", Owner: "r1", Epoch: tenure.MaxEpoch, ForgottenAtEpoch: 1 << 53, Held: true}
	for _, err := range []error{
		&tenure.HeldError{Record: record, Remaining: 1500 * time.Millisecond},
		&tenure.HeldError{Record: tenure.Record{Key: "t1", Epoch: 5}}, // a restore marker's
		&tenure.LostError{Key: "t1", Owner: "r2", Epoch: 1<<53 + 1, Record: record},
		&tenure.LostError{Key: "t1", Owner: "r2", RequestID: "a", Reason: "it ended"},
		&tenure.InvalidError{Key: "t1", Field: "epoch", Value: "0", Bound: "from 1 to 2"},
		&tenure.InvalidError{Field: "key", Value: `"\x00<&>"`, Bound: "1 byte"},
		&tenure.UnavailableError{Key: "t1", MaybeApplied: true, Reason: "leadership lost"},
		&tenure.UnavailableError{Reason: "no leader"},
	} {
		if got := over(t, err); !reflect.DeepEqual(got, err) {
			t.Errorf("%#v became %#v", err, got)
		}
	}
}

// A cause becomes text: it means nothing in another process.
func TestCauseBecomesText(t *testing.T) {
	err := &tenure.UnavailableError{Key: "t1", MaybeApplied: true, Reason: "no answer", Err: context.DeadlineExceeded}
	got := over(t, err)
	want := &tenure.UnavailableError{Key: "t1", MaybeApplied: true, Reason: "no answer: context deadline exceeded"}
	if !reflect.DeepEqual(got, want) || got.Error() != err.Error() {
		t.Errorf("%#v became %#v", err, got)
	}
}

// What is unknown on either side says nothing about the outcome.
func TestUnknownMayBeApplied(t *testing.T) {
	for _, err := range []error{
		RefusalOf(errors.New("disk on fire")).Err(),
		RefusalOf(&tenure.FencedError{Key: "t1", Reason: tenure.LeaseLost}).Err(),
		Refusal{Code: "postponed", Message: "come back later"}.Err(),
		Refusal{Code: CodeUnavailable, Message: "no leader"}.Err(),
	} {
		var u *tenure.UnavailableError
		if !errors.As(err, &u) || !u.MaybeApplied || u.Reason == "" {
			t.Errorf("%#v is not maybe applied", err)
		}
	}
	// A held answer that an earlier attempt makes uncertain stays uncertain.
	uncertain := &tenure.UnavailableError{MaybeApplied: true, Reason: "an earlier attempt", Err: &tenure.HeldError{}}
	if r := RefusalOf(fmt.Errorf("asking: %w", uncertain)); r.Code != CodeUnavailable || !*r.MaybeApplied {
		t.Errorf("%+v", r)
	}
}

func TestRemainingIsRoundedUp(t *testing.T) {
	for d, want := range map[time.Duration]int64{0: 0, 1: 1, time.Millisecond: 1, time.Millisecond + 1: 2, 24 * time.Hour: 86400000} {
		if got := ceilMillis(d); got != want {
			t.Errorf("%v is %d ms, want %d", d, got, want)
		}
	}
}

// Answers come out of JSON as they went in.
func TestAnswersSurviveTheWire(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		record := rapid.Make[tenure.Record]().Draw(t, "record")
		sent := Results{Results: []Result{
			{Grant: Grant{Record: record, TTLMillis: rapid.Int64().Draw(t, "ttl")}},
			{Err: &tenure.HeldError{Record: record, Remaining: time.Duration(rapid.Int64Range(0, 1e9).Draw(t, "remaining")) * time.Millisecond}},
		}}
		raw, err := json.Marshal(sent)
		if err != nil {
			t.Fatal(err)
		}
		var got Results
		if err := json.Unmarshal(raw, &got); err != nil || !reflect.DeepEqual(got, sent) {
			t.Fatalf("%+v\nbecame %+v, %v", sent, got, err)
		}
	})
}
