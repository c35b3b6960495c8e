package httpproxy_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// stalls make the tenant's requests wait for several seconds, and return the replica to send them to.
var stalls = map[string]func(*rollout) *replica{
	"held here":      func(s *rollout) *replica { s.holdRequests(); return s.old },
	"held elsewhere": func(s *rollout) *replica { s.holdRequests(); return s.next },
	"crash": func(s *rollout) *replica {
		s.lapse()
		s.old.server.Close()
		time.Sleep(100 * time.Millisecond)
		return s.next
	},
}

func (s *rollout) holdRequests() {
	go s.old.Do(s.Context(), "ann", func(context.Context, string) error { time.Sleep(14 * time.Second); return nil })
	time.AfterFunc(100*time.Millisecond, s.cordon)
	time.Sleep(2 * time.Second)
}

func TestOnlyAbandonedWritesAreDropped(t *testing.T) {
	for name, stall := range stalls {
		for _, size := range []int{100, 20_000, 700_000, 1 << 20} {
			for _, framing := range []string{"length", "chunked", "expect"} {
				t.Run(fmt.Sprint(name, "/", size, "/", framing), func(t *testing.T) {
					body := make([]byte, size)
					rand.Read(body)
					var stored atomic.Int32
					inRollout(t, "HTTP1", func(_ http.ResponseWriter, r *http.Request, _ string) {
						if got, err := io.ReadAll(r.Body); err == nil && bytes.Equal(got, body) {
							stored.Add(1)
						}
					}, func(s *rollout) {
						at := stall(s)
						for _, patience := range []time.Duration{2 * time.Second, time.Minute} {
							ctx, cancel := context.WithTimeout(s.Context(), patience)
							defer cancel()
							r := must(http.NewRequestWithContext(ctx, "PUT", at.url(), bytes.NewReader(body)))
							switch framing {
							case "chunked":
								r.ContentLength = -1
							case "expect":
								r.Header.Set("Expect", "100-continue")
							}
							if response, err := s.client.Do(r); err == nil {
								response.Body.Close()
							}
						}
						time.Sleep(5 * time.Second)
						if s.runs.Load() != 1 || stored.Load() != 1 {
							s.Errorf("%d writes have run, and %d had their whole body; want only the second", s.runs.Load(), stored.Load())
						}
					})
				})
			}
		}
	}
}

// The client sends the rest of its body only after the response has begun.
func TestFullDuplexRequestSurvivesAWait(t *testing.T) {
	for name, stall := range stalls {
		t.Run(name, func(t *testing.T) {
			inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) {
				http.NewResponseController(w).EnableFullDuplex()
				flush("Content-Type", "text/plain")(w)
				io.Copy(w, r.Body)
			}, func(s *rollout) {
				out, in := io.Pipe()
				go io.WriteString(in, " first")
				response := must(s.client.Post(stall(s).url(), "", out))
				defer response.Body.Close()
				io.WriteString(in, " second")
				in.Close()
				s.want(string(must(io.ReadAll(response.Body))), "row first second")
			})
		})
	}
}

func TestAbandonedWriteDoesNotWaitForOpen(t *testing.T) {
	s := newService(t)
	ctx, disconnect := context.WithCancel(t.Context())
	defer disconnect()
	s.configure = func(c *fleet.Config[string]) {
		c.Open = func(context.Context, string, *holder.Lease) (string, error) {
			disconnect()
			<-t.Context().Done()
			return "", nil
		}
	}
	left := make(chan error, 1)
	s.routes = func(at *replica) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			at.Handle(ann, sayName).ServeHTTP(w, r)
			if r.Method == "PUT" {
				left <- r.Context().Err()
			}
		})
	}
	s.client.Do(must(http.NewRequestWithContext(ctx, "PUT", s.join("owner").url(), bytes.NewReader(make([]byte, 30_000)))))
	if <-left == nil {
		t.Error("the request has waited until its deadline")
	}
}

func TestDroppedSocketIsClosed(t *testing.T) {
	s := newService(t)
	s.routes = func(at *replica) http.Handler {
		return at.Handle(ann, func(w http.ResponseWriter, _ *http.Request, _ string) error {
			_, _, err := http.NewResponseController(w).Hijack()
			return err
		})
	}
	owner, got := s.own(s.join("owner")), make(chan string, 1)
	go func() { got <- s.send("GET", owner.url(), "") }()
	s.await("the connection is closed", func() bool {
		runtime.GC()
		return len(got) > 0
	})
	s.want(<-got, "error: ", "EOF")
}

func TestStreamsDoNotSlowABacklog(t *testing.T) {
	for _, name := range []string{"held here", "crash"} {
		var first, last atomic.Int64
		inRollout(t, "HTTP1", func(w http.ResponseWriter, _ *http.Request, _ string) {
			first.CompareAndSwap(0, time.Now().UnixMilli())
			last.Store(time.Now().UnixMilli())
			flush("Content-Type", "text/event-stream")(w)
			time.Sleep(time.Second)
		}, func(s *rollout) {
			at := stalls[name](s)
			for range 200 {
				s.drains.Go(func() { s.want(s.send("GET", at.url(), ""), "200 row") })
			}
		})
		if took := last.Load() - first.Load(); took >= 200 {
			t.Errorf("%s: the streams have started over %d ms of virtual time", name, took)
		}
	}
}

func TestReadDeadlineAfterAWaitCancelsNothing(t *testing.T) {
	for _, stall := range stalls {
		inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) {
			http.NewResponseController(w).SetReadDeadline(time.Now().Add(time.Second))
			io.Copy(io.Discard, r.Body)
			respondsAfter(3*time.Second, 201)(w, r)
		}, func(s *rollout) {
			s.want(s.send("PUT", stall(s).url(), string(make([]byte, 30_000))), "201 done")
		})
	}
}

// A countedBody is the reader of some middleware, and counts the reads that are inside it.
type countedBody struct {
	io.ReadCloser
	inside *atomic.Int32
}

func (b countedBody) Read(p []byte) (int, error) {
	b.inside.Add(1)
	defer b.inside.Add(-1)
	return b.ReadCloser.Read(p)
}

func TestReadAheadLeavesMiddlewareInTime(t *testing.T) {
	for _, gap := range []time.Duration{300 * time.Millisecond, time.Minute} {
		var inside atomic.Int32
		inRollout(t, "HTTP1", func(http.ResponseWriter, *http.Request, string) {
			if gap < time.Second && inside.Load() > 0 {
				t.Error("the handler has started during a read")
			}
		}, func(s *rollout) {
			routes := s.next.server.Handler
			s.next.server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				r.Body = countedBody{r.Body, &inside}
				routes.ServeHTTP(w, r)
				if inside.Load() > 0 {
					t.Error("a read has outlasted its request")
				}
			})
			conn := must(s.dial(s.Context(), "", stalls["crash"](s).addr))
			defer conn.Close()
			io.WriteString(conn, "PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
			for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(gap) {
				io.WriteString(conn, "1\r\nx\r\n")
			}
			if s.runs.Load() != 1 {
				s.Errorf("%d runs, want 1", s.runs.Load())
			}
		})
	}
}

func TestWriteDoesNotStartAfterTheSendersDeadline(t *testing.T) {
	inRollout(t, "HTTP1", func(http.ResponseWriter, *http.Request, string) {}, func(s *rollout) {
		entry := s.add("entry", s.store, nil)
		must(0, fleet.Cordon(s.Context(), s.store, "svc", "entry"))
		time.Sleep(time.Second)
		synctest.Wait()
		entry.server.Handler = http.TimeoutHandler(entry.server.Handler, time.Second, "timeout")
		s.holdRequests()
		time.AfterFunc(1100*time.Millisecond, func() { s.next.Close() }) // The owner then serves again.
		s.want(s.send("PUT", entry.url(), "old"), "503 timeout")
		time.Sleep(time.Minute)
		if s.runs.Load() > 0 {
			s.Error("the write has run")
		}
	})
}
