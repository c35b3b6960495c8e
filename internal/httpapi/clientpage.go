package httpapi

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strings"

	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/input"
)

// Page returns the status page for a reader who must not learn a forwarding secret. It ignores
// the parameters that the page does not have. If cluster is not empty, the node must be its member.
func (c *Client) Page(ctx context.Context, query url.Values, cluster string) (http.Header, []byte, error) {
	known := make(url.Values)
	for _, name := range pageParameters {
		if query.Has(name) {
			known.Set(name, withoutGuess(query.Get(name)))
		}
	}
	return c.read(ctx, call{method: http.MethodGet, path: withQuery("/", known), header: http.Header{ClusterHeader: {cluster}}, local: true})
}

// withoutGuess cuts the start of a member key off before its secret. The page masks secrets, but
// a search by prefix or cursor would confirm a guess one character at a time.
func withoutGuess(text string) string {
	before, guess, found := strings.Cut(text, "hop=")
	if !found || keys.Split(text).Kind != keys.Membership || strings.HasPrefix(guess, input.HopMask) {
		return text
	}
	return before + "hop="
}

// Metrics returns the node's metrics in Prometheus' text format.
func (c *Client) Metrics(ctx context.Context) (string, error) {
	_, text, err := c.read(ctx, call{method: http.MethodGet, path: "/metrics", local: true})
	return string(text), err
}

// read returns a response that is not JSON.
func (c *Client) read(ctx context.Context, what call) (http.Header, []byte, error) {
	response, err := c.open(ctx, what)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(http.MaxBytesReader(nil, response.Body, MaxBody))
	return response.Header, body, err
}
