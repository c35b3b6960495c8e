package integration

import (
	"crypto/rand"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/s3"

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
