package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/input"
)

// The scripts in testdata show what a user sees. These tests are for what a real
// cluster does not do on demand.

// fakeNode answers the API with what a test says.
func fakeNode(t *testing.T, answer http.HandlerFunc) (addr string) {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/readyz" {
			answer(w, r)
		}
	}))
	t.Cleanup(server.Close)
	u, err := url.Parse(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	return u.Host
}

// testPatience bounds every wait of a test. It is reached only if something is
// broken.
const testPatience = 30 * time.Second

// calls makes one call of the program.
func calls(args ...string) (stdout, stderr string, err error) {
	var out, bad bytes.Buffer
	err = exec(context.Background(), args, strings.NewReader(""), &out, &bad, []string{"PATH=/bin"})
	return out.String(), bad.String(), err
}

func TestAcquireSendsWhatWasAsked(t *testing.T) {
	var got []httpapi.AcquireRequest
	addr := fakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		var request httpapi.AcquireRequest
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
			t.Error(err)
		}
		got = append(got, request)
		fmt.Fprint(w, `{"record":{"key":"t1","owner":"o","epoch":7,"forgotten_at_epoch":2,"held":true},"ttl_ms":30000}`)
	})
	for range 2 {
		stdout, stderr, err := calls("acquire", "t1", "--owner", "o", "--ttl", "30s", "--wait", "1500ms", "--addr", addr)
		if err != nil || !strings.Contains(stdout, "\nt1   o      7      2 ") || stderr != "" {
			t.Fatalf("acquire = %q, %q, %v", stdout, stderr, err)
		}
	}
	first, second := got[0], got[1]
	if first.RequestID == second.RequestID || tenure.ValidateRequestID(first.RequestID) != nil {
		t.Errorf("request ids %q and %q, want two", first.RequestID, second.RequestID)
	}
	if want := (httpapi.AcquireRequest{Key: "t1", Owner: "o", TTLMillis: 30000, WaitMillis: 1500, RequestID: first.RequestID}); first.Key != want.Key ||
		first.Owner != want.Owner || first.TTLMillis != want.TTLMillis || first.WaitMillis != want.WaitMillis {
		t.Errorf("sent %+v, want %+v", first, want)
	}
}

// An answer that leaves the outcome open gives the user what to find out with.
func TestAcquireOfUnknownOutcome(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for timeouts")
	}
	t.Parallel()
	addr := fakeNode(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprint(w, `{"error":"unavailable","message":"m","reason":"leadership was lost","maybe_applied":true,"key":"a b"}`)
	})
	args := []string{"acquire", "a b", "--owner", "it's me", "--request-id", "i1", "--timeout", "3s", "--addr", addr}
	stdout, stderr, err := calls(args...)
	want := `tenure acquire: "a b": unavailable (may have been applied): leadership was lost
tenure acquire: retry with --request-id i1, which is safe, or release the key: tenure release --owner 'it'\''s me' --request-id i1 -- 'a b'
`
	if stdout != "" || stderr != want || exitCode(err) != exitUnavailable {
		t.Errorf("exit code %d, stdout %q, stderr %s\nwant %s", exitCode(err), stdout, stderr, want)
	}
	stdout, stderr, _ = calls(append(args, "-o", "json")...)
	if stderr != "" || !strings.Contains(stdout, `"maybe_applied":true,"key":"a b","owner":"it's me","request_id":"i1"`) {
		t.Errorf("stdout %s, stderr %q", stdout, stderr)
	}
}

// A call that its node did not finish is repeated under its request id: another
// node may know, or do it.
func TestAcquireOutlivesItsNode(t *testing.T) {
	var mu sync.Mutex
	var ids []string
	note := func(r *http.Request) {
		id := requestID(t, r)
		mu.Lock()
		defer mu.Unlock()
		ids = append(ids, id)
	}
	dies := fakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		note(r)
		panic(http.ErrAbortHandler)
	})
	for name, test := range map[string]struct {
		status int
		answer string
		code   int
	}{
		"granted":   {http.StatusOK, `{"record":{"key":"t1","owner":"o","epoch":7,"forgotten_at_epoch":2,"held":true},"ttl_ms":30000}`, exitDone},
		"held":      {http.StatusConflict, `{"error":"held","message":"m","record":{"key":"t1","owner":"p","epoch":7,"held":true}}`, exitUnavailable}, // the first attempt may still be under way
		"malformed": {http.StatusBadRequest, `{"error":"invalid","message":"m","field":"ttl","value":"1","bound":"more"}`, exitUsage},
	} {
		t.Run(name, func(t *testing.T) {
			mu.Lock()
			ids = nil
			mu.Unlock()
			lives := fakeNode(t, func(w http.ResponseWriter, r *http.Request) {
				note(r)
				w.WriteHeader(test.status)
				fmt.Fprint(w, test.answer)
			})
			_, stderr, err := calls("acquire", "t1", "--owner", "o", "--wait", "1m", "--addr", dies+","+lives)
			if exitCode(err) != test.code {
				t.Errorf("exit code %d, want %d: %s", exitCode(err), test.code, stderr)
			}
			mu.Lock()
			defer mu.Unlock()
			if len(ids) < 2 || ids[0] != ids[len(ids)-1] {
				t.Errorf("request ids %q, want one and the same at both nodes", ids)
			}
		})
	}
}

func requestID(t *testing.T, r *http.Request) string {
	t.Helper()
	var request httpapi.AcquireRequest
	if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
		t.Error(err)
	}
	return request.RequestID
}

// What looks like another key, or turns the text after it around, is quoted.
func TestNamesAreVisible(t *testing.T) {
	for name, want := range map[string]string{"a": "a", "r1/ab-ü": "r1/ab-ü", "a ": `"a "`, "-": `"-"`, "x\u202edeleh": `"x\u202edeleh"`, "z\u200b": `"z\u200b"`, `"a"`: `"\"a\""`} {
		addr := fakeNode(t, func(w http.ResponseWriter, _ *http.Request) {
			lease := httpapi.Lease{Record: tenure.Record{Key: name, Owner: name, Epoch: 1, Held: true}}
			if err := json.NewEncoder(w).Encode(httpapi.Leases{Leases: []httpapi.Lease{lease}}); err != nil {
				t.Error(err)
			}
		})
		stdout, _, err := calls("list", "--addr", addr)
		if err != nil || !strings.Contains(stdout, "\n"+want+" ") || strings.Count(stdout, " "+want+" ") != 1 {
			t.Errorf("%q is printed as %q, want %s", name, stdout, want)
		}
	}
	if got := input.EscapeLines("a\u202eb\x1b[2J\n"); got != `a\u202eb\x1b[2J`+"\n" {
		t.Errorf("visible = %q", got)
	}
}

// A listing takes page after page, and not more than asked for.
func TestListTakesAllPages(t *testing.T) {
	const keys = 2345
	addr := fakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		from, _ := strconv.Atoi(r.URL.Query().Get("cursor"))
		limit, err := strconv.Atoi(r.URL.Query().Get("limit"))
		if err != nil || limit < 1 || limit > tenure.MaxListing {
			t.Errorf("limit %q", r.URL.Query().Get("limit"))
		}
		var page httpapi.Leases
		for i := from; i < min(from+limit, keys); i++ {
			page.Leases = append(page.Leases, httpapi.Lease{Record: tenure.Record{Key: fmt.Sprintf("k%05d", i)}})
		}
		if from+limit < keys {
			page.Cursor = strconv.Itoa(from + limit)
		}
		if err := json.NewEncoder(w).Encode(page); err != nil {
			t.Error(err)
		}
	})
	for limit, want := range map[string]int{"": keys, "1": 1, "1000": 1000, "1001": 1001, "9999": keys} {
		args := []string{"list", "--addr", addr, "-o", "json"}
		if limit != "" {
			args = append(args, "--limit", limit)
		}
		stdout, stderr, err := calls(args...)
		if got := strings.Count(stdout, "\n"); got != want || err != nil || stderr != "" {
			t.Errorf("list --limit %q printed %d lines (%q, %v), want %d", limit, got, stderr, err, want)
		}
	}
}

// A node that answers nonsense, or nothing that the verb can use, is no success.
func TestNonsenseIsUnavailable(t *testing.T) {
	for _, answer := range []string{"", "<html>", `{"results":[]}`, `[]`} {
		addr := fakeNode(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, answer) })
		stdout, _, err := calls("renew", "t1", "--owner", "o", "--epoch", "1", "--addr", addr, "--timeout", "200ms")
		if exitCode(err) != exitUnavailable || stdout != "" {
			t.Errorf("an answer %q: exit code %d, stdout %q", answer, exitCode(err), stdout)
		}
	}
}

// --timeout bounds the whole call.
func TestTimeout(t *testing.T) {
	block := make(chan struct{})
	addr := fakeNode(t, func(http.ResponseWriter, *http.Request) { <-block })
	t.Cleanup(func() { close(block) })
	start := time.Now()
	_, stderr, err := calls("get", "t1", "--timeout", "50ms", "--addr", addr)
	if exitCode(err) != exitUnavailable || time.Since(start) > testPatience {
		t.Errorf("exit code %d after %v: %s", exitCode(err), time.Since(start), stderr)
	}
}

func TestExitCode(t *testing.T) {
	held, lost := &tenure.HeldError{}, &tenure.LostError{}
	invalid, unavailable := &tenure.InvalidError{}, &tenure.UnavailableError{Err: context.Canceled}
	for _, c := range []struct {
		err  error
		code int
	}{
		{nil, exitDone},
		{errors.New("disk full"), exitFailed},
		{&usageError{text: "what?"}, exitUsage},
		{&usageError{what: "--ttl", invalid: invalid}, exitUsage},
		{invalid, exitUsage},
		{held, exitHeld},
		{fmt.Errorf("%w after %w", held, context.DeadlineExceeded), exitHeld},
		{lost, exitLost},
		{&tenure.FencedError{Err: lost}, exitLost},
		{unavailable, exitUnavailable},
		{&tenure.UnavailableError{Err: held}, exitUnavailable},
		{&unfinishedError{err: unavailable}, exitUnavailable},
		{&commandError{code: 143}, 143},
		{&offsetError{held, 90}, 90 + exitHeld},
		{&offsetError{unavailable, 0}, exitUnavailable},
		{&offsetError{&commandError{code: exitLost, err: errors.New("fenced")}, 90}, 90 + exitLost},
		{&offsetError{&commandError{code: 3}, 90}, 3},
		{&offsetError{&commandError{code: 143, err: errors.New("a received the signal \"signal\" before the key was acquired")}, 90}, 143},
		{errors.Join(&commandError{code: exitLost, err: errors.New("fenced")}, errors.New("more")), exitLost},
	} {
		if got := exitCode(c.err); got != c.code {
			t.Errorf("exitCode(%v) = %d, want %d", c.err, got, c.code)
		}
	}
}

// Where SIGTERM and SIGKILL lie: a margin, and what dying takes, before the
// fence, but behind the instant at which a renewal is due.
func TestGrace(t *testing.T) {
	const second, ms = time.Second, time.Millisecond
	for _, c := range []struct{ ttl, margin, grace, dying time.Duration }{
		{10 * second, second, second, 250 * ms},
		{8 * second, 2 * second, 1750 * ms, 250 * ms},
		{9 * second, 6 * second, 750 * ms, 250 * ms},
		{2 * second, 200 * ms, 200 * ms, 180 * ms},
		{second, 0, 0, 100 * ms},
		{100 * ms, 10 * ms, 10 * ms, 9 * ms},
	} {
		r := run{ttl: c.ttl, margin: c.margin}
		if grace, dying := r.grace(), r.dying(); grace != c.grace || dying != c.dying {
			t.Errorf("grace and dying of a ttl of %v and a margin of %v = %v, %v, want %v, %v", c.ttl, c.margin, grace, dying, c.grace, c.dying)
		}
		if due := (c.ttl - c.margin) * 3 / 8; c.ttl-c.margin-r.grace()-r.dying() <= due {
			t.Errorf("with a ttl of %v and a margin of %v SIGTERM comes before a renewal is due", c.ttl, c.margin)
		}
	}
}

func TestEnvironment(t *testing.T) {
	r := run{call: &call{env: []string{"A=1", "TENURE_EPOCH=3", "TENURE_ADDR=x", "B"}}, key: "k=1"}
	got := r.environment("o", 7)
	c := call{env: got}
	for name, want := range map[string]string{"A": "1", "TENURE_ADDR": "x", "TENURE_KEY": "k=1", "TENURE_OWNER": "o", "TENURE_EPOCH": "7"} {
		if value := c.lookup(name); value != want {
			t.Errorf("%s = %q, want %q", name, value, want)
		}
	}
	if len(got) != 6 {
		t.Errorf("environment %q, want 6 entries", got)
	}
}

// A full disk behind standard output is a failure, not silence.
func TestOutputThatFails(t *testing.T) {
	var bad bytes.Buffer
	err := exec(context.Background(), []string{"version"}, strings.NewReader(""), brokenWriter{}, &bad, nil)
	if exitCode(err) != exitFailed || !strings.Contains(bad.String(), "no space left") {
		t.Errorf("exit code %d, stderr %q", exitCode(err), bad.String())
	}
}

type brokenWriter struct{}

func (brokenWriter) Write([]byte) (int, error) { return 0, errors.New("no space left on device") }

func TestFlagsMayStandBeforeTheVerb(t *testing.T) {
	for _, test := range []struct{ args, want []string }{
		{[]string{"get", "k"}, []string{"get", "k"}},
		{[]string{"-o", "json", "get", "k"}, []string{"get", "-o", "json", "k"}},
		{[]string{"--addr=h:1", "get", "k"}, []string{"get", "--addr=h:1", "k"}},
		{[]string{"--owner", "get", "acquire", "k"}, []string{"acquire", "--owner", "get", "k"}},
		{[]string{"--forget", "release", "k"}, []string{"release", "--forget", "k"}},
		{[]string{"-h"}, []string{"-h"}},
		{[]string{"--", "get"}, []string{"--", "get"}},
	} {
		if got := verbFirst(slices.Clone(test.args)); !slices.Equal(got, test.want) {
			t.Errorf("%q became %q, want %q", test.args, got, test.want)
		}
	}
}
