package httpapi

import (
	"context"
	"net/http"

	"example.com/tenure"
)

// A PruneFunc drops free and expired records.
type PruneFunc func(context.Context, tenure.PruneRequest) (tenure.PruneResult, error)

func (prune PruneFunc) serve(ctx context.Context, _ *request, body *tenure.PruneRequest) (any, error) {
	return prune(ctx, *body)
}

// Prune drops the free and expired records with a prefix.
func (c *Client) Prune(ctx context.Context, req tenure.PruneRequest) (result tenure.PruneResult, err error) {
	err = c.do(ctx, call{method: http.MethodPost, path: "/v1/prune", body: req}, &result)
	return result, err
}
