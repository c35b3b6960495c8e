package fleet_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"example.com/tenure/fleet"
)

// keepBusy sends requests for a tenant of the first replica through all the others,
// until the returned function is called. Each request takes a minute.
func keepBusy(w *world, all []*replica) (stop func()) {
	var tenant string
	for _, name := range w.names {
		if w.owner(all, name) == all[0] {
			tenant = name
		}
	}
	for _, r := range all {
		r.mux.Handle("POST /slow/{tenant}", r.Handle(fleet.PathValue("tenant"), func(_ http.ResponseWriter, req *http.Request, _ *book) error {
			select {
			case <-req.Context().Done():
			case <-time.After(time.Minute):
			}
			return nil
		}))
	}
	return repeat(len(all)-1, func(i int) {
		all[1+i].mux.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/slow/"+tenant, nil))
		time.Sleep(time.Millisecond)
	})
}

// failingMiddleware is a world's transport in which every server's middleware fails on
// OPTIONS requests. "OPTIONS *" does not reach middleware.
type failingMiddleware struct {
	world *world
	hangs bool // instead of closing the connection, as after a panic
}

func (m failingMiddleware) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Method != http.MethodOptions || req.URL.Path == "*" {
		return m.world.RoundTrip(req)
	}
	if m.hangs {
		<-req.Context().Done()
		return nil, req.Context().Err()
	}
	return nil, errors.New("connection closed")
}

func TestSlowHandlerEvictsNoReplica(t *testing.T) {
	for name, transport := range map[string]func(*world) http.RoundTripper{
		"middleware hangs everywhere":  func(w *world) http.RoundTripper { return failingMiddleware{w, true} },
		"middleware panics everywhere": func(w *world) http.RoundTripper { return failingMiddleware{w, false} },
		"connections are limited":      func(w *world) http.RoundTripper { return &http.Transport{DialContext: w.dial, MaxConnsPerHost: 1} },
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 3, 6, func(w *world) {
				w.change = func(c *fleet.Config[*book]) { c.Transport = transport(w) }
			}, func(w *world, all []*replica) {
				defer keepBusy(w, all)()
				time.Sleep(50 * time.Second)
				if w.count() != 6 {
					t.Errorf("loads are %v after %d opens", w.loads(), w.count())
				}
			})
		})
	}
}

func TestDeadPortWithPanickingMiddleware(t *testing.T) {
	inWorld(t, 3, 6, func(w *world) {
		w.change = func(c *fleet.Config[*book]) { c.Transport = failingMiddleware{w, false} }
	}, func(w *world, _ []*replica) {
		w.mu.Lock()
		delete(w.replicas, "r1:80")
		w.mu.Unlock()
		time.Sleep(30 * time.Second)
		for range 30 {
			s, err := fleet.ReadStatus(w.Context(), w.store, "books")
			w.must(err)
			if r := s.Replicas[0]; !r.Unreachable || r.Tenants > 0 {
				t.Errorf("the status is %+v", r)
				return
			}
			time.Sleep(time.Second)
		}
	})
}
