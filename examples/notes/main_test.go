package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure/auth"
	"example.com/tenure/examples/ledger/demo"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func requireLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LONG_TESTS") != "1" || testing.Short() {
		t.Skip("a long test: set LONG_TESTS=1 and omit -short to run it")
	}
}

// A statusError is a response other than 2xx.
type statusError int

func (e statusError) Error() string { return http.StatusText(int(e)) }

type reply struct {
	body  string
	epoch uint64
}

func request(ctx context.Context, method, url, body string) (reply, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return reply{}, err
	}
	response, err := http.DefaultClient.Do(req)
	if err != nil {
		return reply{}, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode >= 300 {
		err = statusError(response.StatusCode)
	}
	epoch, _ := strconv.ParseUint(response.Header.Get(epochHeader), 10, 64) // 0 if absent
	return reply{strings.TrimSpace(string(text)), epoch}, err
}

// expect retries after connection errors and 503, as a client should.
func expect(t *testing.T, method, url, body, want string) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		got, err := request(t.Context(), method, url, body)
		if err == nil && got.body == want {
			return
		}
		status, responded := err.(statusError)
		if err == nil || responded && status != http.StatusServiceUnavailable || time.Now().After(deadline) {
			t.Fatalf("%s %s: got %q, %v; want %q", method, url, got.body, err, want)
		}
	}
}

// start runs a replica and returns a function that stops it.
func start(t *testing.T, args ...string) (stop func() error) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	done := make(chan error, 1)
	ctx, cancel := context.WithCancel(t.Context())
	go func() { done <- run(ctx, args) }()
	stop = sync.OnceValue(func() error { cancel(); return <-done })
	t.Cleanup(func() {
		if err := stop(); err != nil {
			t.Errorf("stop: %v", err)
		}
	})
	return stop
}

func TestRestartAndDelete(t *testing.T) {
	t.Chdir(t.TempDir())
	peers, err := demo.FreePeers(1)
	must(t, err)
	args := []string{"--http", peers[0].HTTP, "--peers", "r1=" + peers[0].Node}
	url := "http://" + peers[0].HTTP + "/notes/"
	stop := start(t, args...)
	for i := range 260 { // enough for a checkpoint
		expect(t, "PUT", url+fmt.Sprint("ann/", min(i, 1)), fmt.Sprint(i), "")
	}
	expect(t, "PUT", url+"..%2Fann/x", "other", "")
	for _, bad := range []string{"\xff", strings.Repeat("x", maxNoteBytes+1)} {
		if _, err := request(t.Context(), "PUT", url+"ann/bad", bad); err != statusError(http.StatusBadRequest) {
			t.Errorf("an invalid note of %d bytes: %v", len(bad), err)
		}
	}
	if err := run(t.Context(), args); err == nil || !strings.Contains(err.Error(), "--http") {
		t.Errorf("with the port in use: %v", err)
	}
	must(t, stop())

	start(t, args...)
	expect(t, "GET", url+"ann", "", `{"0":"0","1":"259"}`)
	expect(t, "DELETE", url+"ann", "", "")
	expect(t, "GET", url+"ann", "", `{}`)
	expect(t, "GET", url+"..%2Fann", "", `{"x":"other"}`)

	// A storage outage breaks the log, and the fleet reopens the tenant afterwards.
	store := filepath.Join("notes-data", "store")
	must(t, os.Rename(store, "away"))
	must(t, os.WriteFile(store, nil, 0o600))
	if _, err := request(t.Context(), "PUT", url+"..%2Fann/y", "lost"); err != statusError(http.StatusServiceUnavailable) {
		t.Errorf("during the outage: %v", err)
	}
	must(t, os.Remove(store))
	must(t, os.Rename("away", store))
	expect(t, "GET", url+"..%2Fann", "", `{"x":"other"}`)
}

func TestThreeReplicasWithTLS(t *testing.T) {
	requireLong(t)
	t.Chdir(t.TempDir())
	ca, err := auth.NewAuthority("test")
	must(t, err)
	issued, err := ca.Issue(auth.DefaultNodeName)
	must(t, err)
	for name, data := range map[string][]byte{"ca": ca.Cert, "cert": issued.Cert, "key": issued.Key} {
		must(t, os.WriteFile(name, data, 0o600))
	}
	peers, err := demo.FreePeers(3)
	must(t, err)
	var nodes []string
	for _, p := range peers {
		nodes = append(nodes, p.ID+"="+p.Node)
	}
	var stops []func() error
	for _, p := range peers {
		stops = append(stops, start(t, "--id", p.ID, "--http", p.HTTP, "--peers", strings.Join(nodes, ","), "--tls-ca", "ca", "--tls-cert", "cert", "--tls-key", "key"))
	}
	for i := range 9 {
		expect(t, "PUT", fmt.Sprintf("http://%s/notes/t%d/a", peers[i%3].HTTP, i), "milk", "")
	}
	must(t, stops[2]())
	for i := range 9 {
		expect(t, "GET", fmt.Sprintf("http://%s/notes/t%d", peers[i%2].HTTP, i), "", `{"a":"milk"}`)
	}

	// The last replica stops a moment after the other one, and still has a quorum.
	go stops[1]() // the cleanup checks the result
	time.Sleep(250 * time.Millisecond)
	must(t, stops[0]())
}

func TestInvalidFlags(t *testing.T) {
	t.Setenv("TENURE_TLS_CERT", "admin.crt") // for the CLI; 0.2.0 ignored it
	t.Chdir(t.TempDir())
	for args, want := range map[string]string{
		"--idle 1ns":                             "--idle",
		"--store postgres://app:secret@db/notes": "--store",
		"--tls-cert cert":                        "together",
		"--http :8001":                           "loopback",
		"serve":                                  "unexpected argument",
	} {
		if err := run(t.Context(), strings.Fields(args)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", args, err, want)
		}
	}
}
