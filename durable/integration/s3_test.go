package integration

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/logging"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/durable/s3store"
)

// flakyHTTP replaces the response to every third PUT with an error.
type flakyHTTP struct {
	status  int
	code    string
	applied bool // the server has processed the request
	puts    atomic.Int32
}

func (f *flakyHTTP) Do(r *http.Request) (*http.Response, error) {
	eligible := r.Method == http.MethodPut && (f.status != http.StatusConflict || strings.HasSuffix(r.URL.Path, "/head"))
	if !eligible || f.puts.Add(1)%3 != 1 {
		return http.DefaultClient.Do(r)
	}
	if f.applied {
		response, err := http.DefaultClient.Do(r)
		if err != nil {
			return nil, err
		}
		response.Body.Close()
	}
	body := strings.NewReader("<Error><Code>" + f.code + "</Code></Error>")
	return &http.Response{StatusCode: f.status, Header: http.Header{}, Body: io.NopCloser(body), Request: r}, nil
}

func TestS3TransientErrors(t *testing.T) {
	for _, flaky := range []*flakyHTTP{
		{status: 409, code: "ConditionalRequestConflict"},
		{status: 503, code: "SlowDown"},
		{status: 429, code: "TooManyRequests"},              // the SDK does not retry it
		{status: 500, code: "InternalError", applied: true}, // the SDK's retry gets 412
	} {
		t.Run(flaky.code, func(t *testing.T) {
			b := s3store.New(s3Client(t, func(o *s3.Options) {
				o.HTTPClient, o.Retryer = flaky, retry.AddWithMaxBackoffDelay(retry.NewStandard(), time.Millisecond)
			}), bucket, rand.Text())
			history := scenario.New(t)
			for epoch, script := range []string{"oac", "oa", "e", "oac"} {
				must(t, history.Run(b, uint64(epoch+1), script))
			}
			history.Verify(b)
		})
	}
}

func TestMissingBucketIsNotAnAbsentKey(t *testing.T) {
	_, _, err := s3store.New(s3Client(t), "missing", "").Head(t.Context(), scenario.ID("k"))
	if err == nil || errors.Is(err, durable.ErrAbsent) {
		t.Errorf("got %v", err)
	}
}

// serveS3 returns a backend whose requests go to the handler over HTTPS. Its client has
// the checksum settings of config.LoadDefaultConfig, which s3.New alone leaves off.
func serveS3(t *testing.T, prefix string, handler http.HandlerFunc, options ...func(*s3.Options)) durable.Backend {
	server := httptest.NewTLSServer(handler)
	t.Cleanup(server.Close)
	return s3store.New(s3.New(s3.Options{
		Region: "us-east-1", BaseEndpoint: &server.URL, UsePathStyle: true, Credentials: s3Credentials,
		HTTPClient:                 server.Client(),
		Retryer:                    retry.AddWithMaxBackoffDelay(retry.NewStandard(), time.Millisecond),
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenSupported,
		ResponseChecksumValidation: aws.ResponseChecksumValidationWhenSupported,
	}, options...), bucket, prefix)
}

// Over HTTPS the SDK sends a chunked body with a trailing checksum, which it has to
// rebuild for a retry.
func TestS3RetriesWithTrailingChecksums(t *testing.T) {
	target, err := url.Parse(setting(t, "DURABLE_S3"))
	must(t, err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	var puts atomic.Int32
	b := serveS3(t, rand.Text(), func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut && r.Header.Get("X-Amz-Trailer") == "" {
			t.Errorf("PUT %s has no trailing checksum", r.URL.Path)
		}
		if r.Method == http.MethodPut && puts.Add(1)%3 == 1 {
			proxy.ServeHTTP(httptest.NewRecorder(), r)
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		proxy.ServeHTTP(w, r)
	})
	id, largest := scenario.ID("largest"), bytes.Repeat([]byte{'x'}, durable.MaxObjectBytes)
	must(t, b.Put(t.Context(), id, "object", largest))
	if data, err := b.Get(t.Context(), id, "object"); err != nil || !bytes.Equal(data, largest) {
		t.Errorf("read %d of %d bytes: %v", len(data), len(largest), err)
	}
	history := scenario.New(t)
	for epoch, script := range []string{"oac", "oa", "e", "oac"} {
		must(t, history.Run(b, uint64(epoch+1), script))
	}
	history.Verify(b)
}

// Every append reads the head, so a warning for each read would flood the log.
func TestS3ReadWithoutChecksumLogsNothing(t *testing.T) {
	var logged strings.Builder
	b := serveS3(t, "", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "data") },
		func(o *s3.Options) { o.Logger = logging.NewStandardLogger(&logged) })
	_, err := b.Get(t.Context(), scenario.ID("k"), "object")
	must(t, err)
	if logged.Len() > 0 {
		t.Errorf("logged %q", logged.String())
	}
}

func TestS3SwapErrors(t *testing.T) {
	for _, test := range []struct {
		status   int
		code     string
		conflict bool
	}{
		{412, "PreconditionFailed", true},
		{409, "ConditionalRequestConflict", true},
		{404, "NoSuchKey", true},
		{404, "NoSuchBucket", false},
		{403, "AccessDenied", false},
	} {
		b := serveS3(t, "", func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(test.status)
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", test.code)
		})
		_, err := b.Swap(t.Context(), scenario.ID("k"), `"old"`, []byte("new"))
		if err == nil || errors.Is(err, durable.ErrConflict) != test.conflict {
			t.Errorf("%s: got %v", test.code, err)
		}
	}
}

func TestS3ListingPages(t *testing.T) {
	id := scenario.ID("k")
	page := func(elements string) string {
		return "<ListBucketResult><Name>" + bucket + "</Name>" + elements + "</ListBucketResult>"
	}
	object := func(name string) string { return "<Contents><Key>" + id + "/" + name + "</Key></Contents>" }
	next := func(token string) string {
		return "<IsTruncated>true</IsTruncated><NextContinuationToken>" + token + "</NextContinuationToken>"
	}
	for _, test := range []struct {
		name, last string
		complete   bool
	}{
		{"complete", page(object("a") + "<IsTruncated>false</IsTruncated>"), true},
		{"IsTruncated omitted", page(object("a")), true},
		{"no continuation token", page(object("a") + "<IsTruncated>true</IsTruncated>"), false},
		{"empty body", "", false},
		{"not XML", "ok", false},
		{"other document", "<html></html>", false},
		{"cut short", "<ListBucketResult><Name>" + bucket + "</Name>" + object("a"), false},
	} {
		t.Run(test.name, func(t *testing.T) {
			// The names are unsorted, as in a directory bucket, and one page is empty.
			pages := map[string]string{"": page(object("b") + object("head") + next("2")), "2": page(next("3")), "3": test.last}
			b := serveS3(t, "", func(w http.ResponseWriter, r *http.Request) {
				fmt.Fprint(w, pages[r.URL.Query().Get("continuation-token")])
			})
			var names []string
			var failure error
			for name, err := range b.List(t.Context(), id) {
				names, failure = append(names, name), err
			}
			if (failure == nil) != test.complete || test.complete && !slices.Equal(names, []string{"b", "a"}) {
				t.Errorf("got %q, %v", names, failure)
			}
		})
	}
}
