package direct_test

import (
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"example.com/tenure"
	"example.com/tenure/fleet/direct"
)

func Example() {
	transport, err := direct.New(direct.Config{
		Host:     "counter",
		Replicas: []string{"10.0.0.1:8001", "10.0.0.2:8001", "10.0.0.3:8001"},
		Tenant:   func(r *http.Request) string { return strings.TrimPrefix(r.URL.Path, "/count/") },
	})
	if err != nil {
		log.Fatal(err)
	}
	client := &http.Client{Transport: transport}
	response, err := client.Post("http://counter/count/ann", "text/plain", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer response.Body.Close()
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

var replicas = []string{"a:1", "b:1", "c:1"}

// newClient returns a client of a mock network, and the addresses that it has used.
func newClient(t *testing.T, respond roundTripper) (*http.Client, *[]string) {
	used := new([]string)
	transport, err := direct.New(direct.Config{
		Host: "notes", Replicas: replicas, Tenant: func(r *http.Request) string { return r.URL.Path },
		Transport: roundTripper(func(r *http.Request) (*http.Response, error) {
			*used = append(*used, r.URL.Host)
			return respond(r)
		}),
	})
	if err != nil {
		t.Fatal(err)
	}
	return &http.Client{Transport: transport}, used
}

func response(status int, name, value string) (*http.Response, error) {
	return &http.Response{StatusCode: status, Header: http.Header{name: {value}}, Body: http.NoBody}, nil
}

func TestOnlyFailedConnectionsAreRetried(t *testing.T) {
	refused := &net.OpError{Op: "dial", Err: errors.New("connection refused")}
	for name, c := range map[string]struct {
		err      error
		body     io.Reader
		attempts int
	}{
		"refused":               {refused, strings.NewReader("hello"), 3},
		"refused, with a pipe":  {refused, io.MultiReader(strings.NewReader("hello")), 1},
		"reset after the write": {&net.OpError{Op: "read", Err: errors.New("connection reset")}, strings.NewReader("hello"), 1},
	} {
		client, used := newClient(t, func(r *http.Request) (*http.Response, error) {
			if body, _ := io.ReadAll(r.Body); string(body) != "hello" {
				t.Errorf("%s: the body is %q", name, body)
			}
			return nil, c.err
		})
		_, err := client.Post("http://notes/ann", "text/plain", c.body)
		if distinct := slices.Compact(slices.Sorted(slices.Values(*used))); !errors.Is(err, c.err) || len(*used) != c.attempts || len(distinct) != c.attempts {
			t.Errorf("%s: got %v after %v; want %d attempts", name, err, *used, c.attempts)
		}
	}
}

func TestTenantLeavesAnUnavailableReplica(t *testing.T) {
	client, used := newClient(t, func(*http.Request) (*http.Response, error) { return response(503, "Retry-After", "1") })
	for range replicas {
		if r, err := client.Get("http://notes/ann"); err != nil || r.StatusCode != 503 {
			t.Fatal(r, err)
		}
	}
	slices.Sort(*used)
	if !slices.Equal(*used, replicas) {
		t.Errorf("three requests went to %v", *used)
	}
}

func TestHintsChooseOnlyListedReplicas(t *testing.T) {
	for _, hint := range []string{"other:1", "other:1 other:1", "x other:1", " ", "x ", "x y z"} {
		client, used := newClient(t, func(*http.Request) (*http.Response, error) { return response(200, "Tenure-Fleet-Hint", hint) })
		for range 5 {
			if _, err := client.Get("http://notes/ann"); err != nil || !slices.Contains(replicas, (*used)[len(*used)-1]) {
				t.Errorf("after the hint %q: %v, %v", hint, *used, err)
			}
		}
	}
}

func TestRequestKeepsItsHost(t *testing.T) {
	client, used := newClient(t, func(r *http.Request) (*http.Response, error) {
		if r.URL.Host == "files" && r.Header.Get("Tenure-Fleet-Hint") == "" {
			return response(200, "Server", "files")
		} else if r.Host != "notes" {
			t.Errorf("the Host header is %q", r.Host)
		}
		return response(http.StatusFound, "Location", "http://files/ann")
	})
	request, _ := http.NewRequest("GET", "http://notes/ann", nil)
	if r, err := client.Do(request); err != nil || r.Header.Get("Server") != "files" {
		t.Errorf("a redirect to another host went to %v: %v", *used, err)
	}
	if request.URL.Host != "notes" || len(request.Header) > 0 {
		t.Errorf("the caller's request has changed: %+v", request)
	}
}

func TestInvalidConfig(t *testing.T) {
	tenant := func(*http.Request) string { return "" }
	for _, c := range []struct {
		direct.Config
		want string
	}{
		{direct.Config{Replicas: replicas, Tenant: tenant}, "host"},
		{direct.Config{Host: "http://notes", Replicas: replicas, Tenant: tenant}, "http://notes"},
		{direct.Config{Host: "notes", Tenant: tenant}, "replicas"},
		{direct.Config{Host: "notes", Replicas: []string{"a"}, Tenant: tenant}, "HOST:PORT"},
		{direct.Config{Host: "notes", Replicas: []string{"http://a:1"}, Tenant: tenant}, "http://a:1"},
		{direct.Config{Host: "notes", Replicas: replicas}, "tenant"},
	} {
		if _, err := direct.New(c.Config); !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want an error that names %s", err, c.want)
		}
	}
}
