package fleet_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"example.com/tenure/fleet"
)

func TestResponsesNameTheirOwnerOnlyUnderJepsenLite(t *testing.T) {
	for _, owner := range []string{"r7", ""} {
		t.Setenv("JEPSEN_LITE_REPLICA", owner)
		inWorld(t, 1, 1, asIs, func(w *world, all []*replica) {
			t.Setenv("JEPSEN_LITE_REPLICA", "forwarder")
			var epoch string
			w.must(all[0].use(w.names[0], func(_ context.Context, b *book) error {
				if owner != "" {
					epoch = fmt.Sprint(b.lease.Epoch())
				}
				return nil
			}))
			for _, r := range []*replica{all[0], w.join("entry")} {
				r.mux.Handle("/plain/{tenant}", r.Handle(fleet.PathValue("tenant"), func(http.ResponseWriter, *http.Request, *book) error { return nil }))
				response := httptest.NewRecorder()
				r.mux.ServeHTTP(response, httptest.NewRequest("POST", "/plain/"+w.names[0], nil))
				if h := response.Header(); response.Code != http.StatusOK || h.Get("Tenure-Epoch") != epoch || h.Get("Jepsen-Lite-Owner") != owner {
					w.Errorf("through %s: got %d with %v, want the epoch %q and the owner %q", r.name, response.Code, h, epoch, owner)
				}
			}
		})
	}
}
