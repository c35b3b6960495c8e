package s3store_test

import (
	"net/http"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"example.com/tenure/durable/s3store"
)

func TestAnUploadHasOneChecksum(t *testing.T) {
	for _, c := range []struct {
		bucket      string
		calculation aws.RequestChecksumCalculation
		md5         bool
	}{
		{"plain", aws.RequestChecksumCalculationUnset, true},
		{"plain", aws.RequestChecksumCalculationWhenRequired, true},
		{"plain", aws.RequestChecksumCalculationWhenSupported, false},
		{"fast--use1-az4--x-s3", aws.RequestChecksumCalculationWhenRequired, false},
	} {
		var sent http.Header
		client := s3.New(s3.Options{
			Region: "us-east-1", BaseEndpoint: aws.String("http://127.0.0.1"), DisableS3ExpressSessionAuth: aws.Bool(true),
			RequestChecksumCalculation: c.calculation,
			HTTPClient: smithyhttp.ClientDoFunc(func(r *http.Request) (*http.Response, error) {
				sent = r.Header
				return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
			}),
		})
		if err := s3store.New(client, c.bucket, "").Put(t.Context(), "id", "name", []byte("data")); err != nil {
			t.Fatal(err)
		}
		if (sent.Get("Content-MD5") != "") != c.md5 || (sent.Get("X-Amz-Checksum-Crc32") != "") == c.md5 {
			t.Errorf("%+v: got %v", c, sent)
		}
	}
}
