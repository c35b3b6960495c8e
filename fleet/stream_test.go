package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// call runs a handler for a tenant, and reports whether its response was aborted.
func (r *replica) call(tenant string, serve func(http.ResponseWriter, *http.Request, *book) error) (response *httptest.ResponseRecorder, aborted bool) {
	defer func() { aborted = recover() != nil }()
	response = httptest.NewRecorder()
	r.Handle(func(*http.Request) string { return tenant }, serve).ServeHTTP(response, httptest.NewRequest("GET", "/", nil))
	return response, false
}

func TestAStreamDoesNotStallItsTenant(t *testing.T) {
	streams := map[string]func(http.ResponseWriter, *http.Request, *book) error{
		"idle": func(w http.ResponseWriter, r *http.Request, _ *book) error {
			w.Header().Set("Content-Type", "text/event-stream")
			w.(http.Flusher).Flush()
			<-r.Context().Done()
			return nil
		},
		"busy": func(w http.ResponseWriter, r *http.Request, _ *book) error {
			w.Header().Set("Content-Type", "text/event-stream")
			for ; r.Context().Err() == nil; time.Sleep(10 * time.Millisecond) {
				io.WriteString(w, "event\n")
				w.(http.Flusher).Flush()
			}
			return nil
		},
		"long poll": func(_ http.ResponseWriter, r *http.Request, _ *book) error {
			err := fleet.BeforeSend(r.Context())
			<-r.Context().Done()
			return err
		},
	}
	for event, happen := range map[string]func(*replica) error{
		"drain":  (*replica).drain,
		"cordon": func(r *replica) error { return fleet.Cordon(r.Context(), r.store, "books", r.name) },
		"delete": func(r *replica) error { return r.Delete(r.Context(), "ann") },
		"reopen": func(r *replica) error { r.breakTenant("ann"); return nil },
	} {
		for kind, stream := range streams {
			t.Run(event+"/"+kind, func(t *testing.T) {
				inWorld(t, 1, 0, onDemand(fleet.Demand{}, new(vault).configure), func(w *world, all []*replica) {
					go all[0].call("ann", stream)
					time.Sleep(time.Second)
					other := w.join("r2")
					time.Sleep(time.Second)
					defer repeat(1, func(int) {
						began := time.Now()
						other.expect("ann", 200)
						if time.Since(began) > 200*time.Millisecond {
							t.Errorf("a request waited for %v", time.Since(began))
						}
						time.Sleep(10 * time.Millisecond)
					})()
					w.must(happen(all[0]))
					time.Sleep(fleet.DefaultPatience)
					if w.count() != 2 {
						t.Errorf("%d opens", w.count())
					}
				})
			})
		}
	}
}

// A reopening cancels only streams. A response with a known end keeps its grace period.
func TestFiniteResponsesOutliveAStream(t *testing.T) {
	for kind, begin := range map[string]func(http.ResponseWriter){
		"buffered":      func(http.ResponseWriter) {},
		"large":         func(w http.ResponseWriter) { w.Write(make([]byte, 2<<20)) },
		"with a length": func(w http.ResponseWriter) { w.Header().Set("Content-Length", "4"); w.(http.Flusher).Flush() },
	} {
		inWorld(t, 1, 1, asIs, func(w *world, all []*replica) {
			go all[0].Do(w.Context(), w.names[0], func(ctx context.Context, _ *book) error {
				_ = fleet.BeforeSend(ctx)
				<-ctx.Done()
				return nil
			})
			time.AfterFunc(time.Second, func() { all[0].breakTenant(w.names[0]) })
			response, aborted := all[0].call(w.names[0], func(w http.ResponseWriter, r *http.Request, _ *book) error {
				begin(w)
				time.Sleep(3 * time.Second)
				io.WriteString(w, "done")
				return r.Context().Err()
			})
			if aborted || !strings.HasSuffix(response.Body.String(), "done") {
				t.Errorf("%s: aborted %t, status %d", kind, aborted, response.Code)
			}
		})
	}
}

func TestSync(t *testing.T) {
	var syncs int
	var sync func(*book) error
	inWorld(t, 1, 1, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Sync = func(b *book, _ context.Context) error { syncs++; return sync(b) }
		}
	}, func(w *world, all []*replica) {
		r, name := all[0], w.names[0]
		errWork := errors.New("secret of the work")
		route := func(result error) (fleet.Outcome, error) {
			return r.Route(w.Context(), fleet.Call[*book]{Tenant: name, Serve: func(context.Context, *book, *holder.Lease) error { return result }})
		}

		sync = func(*book) error { return nil }
		if _, err := route(errWork); err != errWork || syncs != 1 {
			t.Errorf("a failed request returned %v after %d syncs", err, syncs)
		}

		sync = func(*book) error { return fmt.Errorf("secret of the store: %w", fleet.ErrNoTenant) }
		if outcome, err := route(errWork); outcome != fleet.Unknown || !errors.Is(err, tenure.ErrUnavailable) || strings.Contains(err.Error(), "secret") {
			t.Errorf("got %v, %v", outcome, err)
		}
		if status, body := r.post(name); status != 503 || !strings.Contains(body, "may have been applied") || strings.Contains(body, "hello") {
			t.Errorf("got %d %s", status, body)
		}

		syncs, sync = 0, func(*book) error { return map[int]error{2: errors.New("once")}[syncs] }
		response, aborted := r.call(name, func(w http.ResponseWriter, _ *http.Request, _ *book) error {
			io.WriteString(w, "1")
			w.(http.Flusher).Flush()
			io.WriteString(w, "2")
			io.WriteString(w, "3")
			return nil
		})
		if !aborted || response.Body.String() != "1" {
			t.Errorf("a stream sent %q; aborted: %t", response.Body, aborted)
		}

		sync = func(*book) error { return fleet.ErrBroken }
		r.expect(name, 503)
		time.Sleep(time.Second)
		if w.count() != 2 {
			t.Errorf("%d opens after ErrBroken", w.count())
		}

		sync = func(b *book) error { return b.lease.Release(w.Context()) }
		if _, err := route(nil); !errors.Is(err, tenure.ErrFenced) {
			t.Errorf("the lease ended during Sync, and the result is %v", err)
		}
	})
}

func TestBeforeSendOutsideARequest(t *testing.T) {
	inWorld(t, 1, 1, asIs, func(w *world, all []*replica) {
		var ended context.Context
		w.must(all[0].Do(w.Context(), w.names[0], func(ctx context.Context, _ *book) error { ended = ctx; return fleet.BeforeSend(ctx) }))
		if fleet.BeforeSend(ended) == nil || !errors.Is(fleet.BeforeSend(w.Context()), tenure.ErrInvalid) {
			t.Error("a piece may be sent without a running request")
		}
	})
}

func TestAStreamMayFinishInADrain(t *testing.T) {
	inWorld(t, 1, 1, asIs, func(w *world, all []*replica) {
		w.join("r2")
		time.AfterFunc(time.Second, func() { _ = all[0].drain() })
		_, aborted := all[0].call(w.names[0], func(w http.ResponseWriter, r *http.Request, _ *book) error {
			w.(http.Flusher).Flush()
			time.Sleep(3 * time.Second)
			return r.Context().Err()
		})
		time.Sleep(200 * time.Millisecond)
		if aborted || w.loads()["r2"] != 1 {
			t.Errorf("aborted %t, loads %v", aborted, w.loads())
		}
	})
}

// Middleware that recovers must not send headers that have passed neither Sync nor the gate.
func TestAPanicDropsTheHandlersHeaders(t *testing.T) {
	inWorld(t, 1, 1, asIs, func(w *world, all []*replica) {
		response, panicked := all[0].call(w.names[0], func(w http.ResponseWriter, _ *http.Request, _ *book) error {
			w.Header().Set("Set-Cookie", "session=1")
			panic("bug")
		})
		if !panicked || len(response.Header()) > 0 {
			t.Errorf("panicked: %v, header: %v", panicked, response.Header())
		}
	})
}
