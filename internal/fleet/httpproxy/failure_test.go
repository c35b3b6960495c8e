package httpproxy_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"testing"
	"time"

	"example.com/tenure/fleet"
)

func TestForwardedReadRunsAtMostTwice(t *testing.T) {
	inRollout(t, "HTTP1", func(_ http.ResponseWriter, r *http.Request, _ string) {
		if r.Method == "GET" {
			panic("a bug")
		}
		time.Sleep(time.Second)
	}, func(s *rollout) {
		s.transport = &http.Transport{DialContext: s.dial, MaxIdleConnsPerHost: 256}
		entry := s.add("entry", s.store, nil)
		for range 20 {
			s.drains.Go(func() { s.want(s.send("POST", entry.url(), ""), "200 ") })
		}
		s.drains.Wait()
		s.want(s.send("GET", entry.url(), ""), "503 ")
		if runs := s.runs.Load() - 20; runs != 2 || s.failures() != 2 {
			s.Errorf("the read ran %d times, and %d panics were counted", runs, s.failures())
		}
	})
}

func TestDeadlineHasOneResultOnEveryReplica(t *testing.T) {
	unwind := func(then func(http.ResponseWriter)) plainHandler {
		return untilCancelled(nothing, func(w http.ResponseWriter) {
			time.Sleep(100 * time.Millisecond)
			then(w)
		})
	}
	for name, c := range map[string]struct {
		serve    plainHandler
		want     string
		failures int
	}{
		"fallback": {unwind(write("fallback")), "200 fallback", 0},
		"error":    {unwind(func(w http.ResponseWriter) { w.WriteHeader(504) }), "504 ", 2},
		"silence":  {unwind(nothing), "200 ", 2},
		"download": {func(w http.ResponseWriter, _ *http.Request, _ string) {
			flush("Content-Length", "4")(w)
			time.Sleep(5 * time.Second)
			io.WriteString(w, "!")
		}, "200 row!", 0},
	} {
		t.Run(name, func(t *testing.T) {
			inRollout(t, "HTTP1", c.serve, func(s *rollout) {
				s.want(s.send("POST", s.old.url()+"?timeout", ""), c.want)
				s.want(s.send("POST", s.next.url()+"?timeout", ""), c.want)
				if s.failures() != c.failures {
					s.Errorf("%d failures, want %d", s.failures(), c.failures)
				}
			})
		})
	}
}

func TestPanicOfAMethodHasOneResultOnEveryReplica(t *testing.T) {
	s := newService(t)
	s.handshake = true
	var calls []func(context.Context, string, int) (int, error)
	s.routes = func(at *replica) http.Handler {
		calls = append(calls, fleet.Register(at.Fleet, "divide", func(_ context.Context, _ string, n int) (int, error) { return 1 / n, nil }))
		return at.Calls(http.NotFoundHandler())
	}
	s.start()
	for _, call := range calls {
		var failure *fleet.CallError
		if _, err := call(t.Context(), "ann", 0); !errors.As(err, &failure) || failure.Outcome != fleet.Unknown {
			t.Fatalf("got %v, want an unknown outcome", err)
		}
		s.want(failure.Error(), "", "the method panicked")
	}
}
