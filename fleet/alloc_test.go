package fleet_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"example.com/tenure/fleet"
)

// A nullResponse is a ResponseWriter that allocates nothing.
type nullResponse http.Header

func (w nullResponse) Header() http.Header       { return http.Header(w) }
func (nullResponse) WriteHeader(int)             {}
func (nullResponse) Write(p []byte) (int, error) { return len(p), nil }

// allocations returns the number of allocations of one request, whose context can be cancelled as in a
// server.
func allocations(t *testing.T, h http.Handler) float64 {
	request, body, w := httptest.NewRequest("PUT", "/", nil), new(strings.Reader), nullResponse{}
	request.Body, request.ContentLength = io.NopCloser(body), 5
	request.SetPathValue("tenant", "ann")
	return testing.AllocsPerRun(1000, func() {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		body.Reset("hello")
		h.ServeHTTP(w, request.WithContext(ctx))
	})
}

// TestAllocationsAtTheOwner limits what Handle adds to a handler, with the settings of
// package service.
func TestAllocationsAtTheOwner(t *testing.T) {
	response := []byte("done")
	for name, c := range map[string]struct {
		serve http.HandlerFunc
		most  float64
	}{
		"empty":   {func(http.ResponseWriter, *http.Request) {}, 6},
		"respond": {func(w http.ResponseWriter, _ *http.Request) { w.Write(response) }, 7},
		"read the body and wait": {func(_ http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			r.Context().Done() // as a call of a store does
		}, 15},
	} {
		t.Run(name, func(t *testing.T) {
			settings := onDemand(fleet.Demand{}, func(c *fleet.Config[*book]) { c.MaxRunning = fleet.AutoRunning })
			inWorld(t, 1, 0, settings, func(w *world, all []*replica) {
				served := 0
				handler := all[0].Handle(fleet.PathValue("tenant"), func(w http.ResponseWriter, r *http.Request, _ *book) error {
					served++
					c.serve(w, r)
					return nil
				})
				if added := allocations(w.T, handler) - allocations(w.T, c.serve); added > c.most || served < 1000 {
					w.Errorf("Handle served %d requests, and added %v allocations to each; want at most %v", served, added, c.most)
				}
			})
		})
	}
}
