package deployments

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"

	"github.com/aws/aws-sdk-go-v2/service/s3"

	"example.com/tenure/durable/internal/scenario"
)

// requestsFile, in the site's directory, has a line for each request that a replica has sent to S3.
const requestsFile = "s3-requests"

type recordingClient struct {
	s3.HTTPClient
	path string
}

// recordRequests is an option of the S3 client. It has an effect only in a replica.
func recordRequests(o *s3.Options) {
	if dir := os.Getenv(siteVariable); dir != "" {
		o.HTTPClient = recordingClient{o.HTTPClient, filepath.Join(dir, requestsFile)}
	}
}

func (c recordingClient) Do(r *http.Request) (*http.Response, error) {
	file, err := os.OpenFile(c.path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	if _, err := fmt.Fprintln(file, r.Method, r.URL.Path, r.URL.Query().Get("prefix")); err != nil {
		return nil, err
	}
	return c.HTTPClient.Do(r)
}

// s3Requests counts the requests for these tenants so far. It omits all other requests, whose
// number grows with time.
func (s *site) s3Requests(tenants []string) (total int) {
	text, _ := os.ReadFile(filepath.Join(s.dir, requestsFile)) // Other stores have no such file.
	counts := map[string]int{}
	for _, id := range regexp.MustCompile(`[0-9a-f]{64}`).FindAllString(string(text), -1) {
		counts[id]++
	}
	for _, tenant := range tenants {
		total += counts[scenario.ID(tenant)]
	}
	return total
}
