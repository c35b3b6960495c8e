package fleet_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"example.com/tenure/fleet"
)

type traceKey struct{}

var tracing = fleet.Propagator{
	Inject: func(ctx context.Context, h http.Header) { h.Set("Traceparent", fmt.Sprint(ctx.Value(traceKey{}))) },
	Extract: func(ctx context.Context, h http.Header) context.Context {
		return context.WithValue(ctx, traceKey{}, h.Get("Traceparent"))
	},
}

func TestTraceContinuesThroughATypedCall(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		var calls []func(context.Context, string, int) (string, error)
		for _, name := range []string{"r1", "r2"} {
			r := c.join(name, true, func(cfg *fleet.Config[string]) { cfg.Propagator = tracing })
			calls = append(calls, fleet.Register(r.Fleet, "trace", func(ctx context.Context, _ string, _ int) (string, error) {
				return fmt.Sprint(ctx.Value(traceKey{})), nil
			}))
		}
		for _, call := range calls { // one of them is remote
			if got, err := call(context.WithValue(t.Context(), traceKey{}, "span"), "ann", 0); got != "span" || err != nil {
				t.Errorf("the method saw %q, %v", got, err)
			}
		}
	})
}

func TestTraceContinuesThroughAForwardedRequest(t *testing.T) {
	inWorld(t, 2, 0, onDemand(fleet.Demand{}, func(c *fleet.Config[*book]) { c.Propagator = tracing }), func(w *world, all []*replica) {
		for _, r := range all {
			r.mux.Handle("GET /trace/{tenant}", r.Handle(fleet.PathValue("tenant"), func(rw http.ResponseWriter, req *http.Request, _ *book) error {
				_, err := fmt.Fprint(rw, req.Header["Traceparent"])
				return err
			}))
		}
		all[0].expect("ann", 200)
		for _, r := range all {
			want := "[span]"
			if r == w.ownerOf("ann") {
				want = "[client]"
			}
			req := httptest.NewRequestWithContext(context.WithValue(w.Context(), traceKey{}, "span"), "GET", "/trace/ann", nil)
			req.Header.Set("Traceparent", "client")
			response := httptest.NewRecorder()
			r.mux.ServeHTTP(response, req)
			if got := response.Body.String(); got != want || req.Header.Get("Traceparent") != "client" {
				w.Errorf("through %s, the handler saw %s, want %s", r.name, got, want)
			}
		}
	})
}
