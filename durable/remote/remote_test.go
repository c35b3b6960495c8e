package remote_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/remote/postgres"
	"example.com/tenure/durable/remote/s3"
)

var schemes = durable.Schemes{"postgres": postgres.Open, "s3": s3.Open}

// isolate gives the SDK static credentials and no other source of settings.
func isolate(t testing.TB) {
	for name, value := range map[string]string{
		"AWS_ACCESS_KEY_ID": "test-access", "AWS_SECRET_ACCESS_KEY": "test-secret", "AWS_EC2_METADATA_DISABLED": "true",
		"AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull, "AWS_PROFILE": "", "AWS_ENDPOINT_URL": "http://127.0.0.1:1",
	} {
		t.Setenv(name, value)
	}
}

func TestInvalidURLs(t *testing.T) {
	isolate(t)
	for location, want := range map[string]string{
		"postgres://app:s3cret@127.0.0.1:port/app":         "percent-encoded",
		"postgres://app:s3cret%zz@127.0.0.1/app":           "percent-encoded",
		"postgres://app:s3cret@127.0.0.1?pool_max_conns=0": "pool_max_conns",
		"s3://":                                     "s3://BUCKET/PREFIX",
		"s3://key:s3cret@bucket/prefix":             "credentials in the environment",
		"s3://127.0.0.1:9000/bucket":                "endpoint=URL",
		"s3://bucket?secret_key=s3cret":             "unknown parameter",
		"s3://bucket?endpoint=127.0.0.1:9000":       "invalid endpoint",
		"s3://b?endpoint=http://a:s3cret@127.0.0.1": "invalid endpoint",
	} {
		if _, err := schemes.Open(t.Context(), location); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%s: got %v, want %q", location, err, want)
		}
	}
}

func TestS3URLSelectsTheObjects(t *testing.T) {
	isolate(t)
	requests := make(chan *http.Request, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { requests <- r }))
	defer server.Close()
	l, err := schemes.Open(t.Context(), "s3://bucket/a%20b/c/?region=eu-north-1&endpoint="+server.URL)
	if err == nil {
		err = l.Backend.Put(t.Context(), "id", "name", nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	if r := <-requests; r.URL.Path != "/bucket/a b/c/id/name" || !strings.Contains(r.Header.Get("Authorization"), "/eu-north-1/") {
		t.Errorf("got %s with %v", r.URL.Path, r.Header)
	}
}

func FuzzS3URL(f *testing.F) {
	isolate(f)
	f.Add("bucket/prefix?region=r&endpoint=http://127.0.0.1:1")
	f.Fuzz(func(t *testing.T, rest string) { // Open makes no request
		if backend, _, err := s3.Open(t.Context(), "s3://"+rest); (backend == nil) == (err == nil) {
			t.Errorf("got %v and %v", backend, err)
		}
	})
}
