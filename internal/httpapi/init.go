package httpapi

import (
	"context"
	"net/http"

	"example.com/tenure"
)

// An InitResponse is the response to POST /v1/init.
type InitResponse struct {
	ClusterID string `json:"cluster_id"`
	Created   bool   `json:"created"` // false if the cluster already existed
	Warning   string `json:"warning,omitempty"`
}

// An Initializer is a [Backend] that can create its cluster on request.
type Initializer interface {
	InitCluster(ctx context.Context) (InitResponse, error)
}

func (s *server) initCluster(ctx context.Context, _ *request, _ *struct{}) (any, error) {
	backend, ok := s.backend.(Initializer)
	if !ok {
		return nil, &tenure.UnavailableError{Reason: "this server cannot create a cluster"}
	}
	return backend.InitCluster(ctx)
}

// Init creates the cluster of a node's listed peers, unless it already exists.
func (c *Client) Init(ctx context.Context) (result InitResponse, err error) {
	err = c.do(ctx, call{method: http.MethodPost, path: "/v1/init", body: struct{}{}, local: true, idempotent: true}, &result)
	return result, err
}
