package httpproxy_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/local"
)

// A busyService has an owner whose only slot is taken until release is called.
type busyService struct {
	*service
	owner, entry  *replica
	release       func()
	inFlight, ran atomic.Int32 // at the owner's server, and in any replica's handler
}

// startBusy starts a service that echoes bodies. With a positive limit, middleware wraps them.
func startBusy(t *testing.T, limit int64) *busyService {
	s := &busyService{service: newService(t)}
	s.configure = func(c *fleet.Config[string]) { c.MaxRunning, c.Patience = 1, 10*time.Minute }
	s.routes = func(at *replica) http.Handler {
		echo := at.Handle(ann, func(w http.ResponseWriter, r *http.Request, name string) error {
			s.ran.Add(1)
			body, err := io.ReadAll(r.Body)
			fmt.Fprintf(w, "%s %v %s", name, err, body)
			return nil
		})
		if limit > 0 {
			echo = http.MaxBytesHandler(echo, limit)
		}
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if at.name == "owner" && r.Method == http.MethodPost {
				s.inFlight.Add(1)
				defer s.inFlight.Add(-1)
			}
			echo.ServeHTTP(w, r)
		})
	}
	s.owner, s.entry = s.start()
	held, release := context.WithCancel(t.Context())
	entered := make(chan struct{})
	go s.owner.Do(t.Context(), "ann", func(context.Context, string) error { close(entered); <-held.Done(); return nil })
	<-entered
	s.release = release
	return s
}

// ownerHolds reports whether a call that needs no slot has to wait.
func (s *busyService) ownerHolds() bool {
	ctx, cancel := context.WithTimeout(s.Context(), 500*time.Millisecond)
	defer cancel()
	return s.owner.Do(local.WithNested(ctx), "ann", func(context.Context, string) error { return nil }) != nil
}

func TestAbandonedWriteLeavesTheQueue(t *testing.T) {
	s := startBusy(t, 0)
	for _, to := range []*replica{s.owner, s.entry} {
		ctx, disconnect := context.WithCancel(t.Context())
		go s.client.Do(must(http.NewRequestWithContext(ctx, http.MethodPost, to.url(), strings.NewReader(`{"a":1}`))))
		s.await("the request has arrived", func() bool { return s.inFlight.Load() == 1 })
		disconnect()
		s.await("the request has left the queue", func() bool { return s.inFlight.Load() == 0 })
	}
	if n := s.ran.Load(); n != 0 {
		t.Errorf("%d abandoned requests ran", n)
	}
}

func TestQueuedBodyStaysWhole(t *testing.T) {
	small, large := strings.Repeat("s", 16<<10), strings.Repeat("l", 16<<10+1)
	for name, c := range map[string]struct {
		body, want            string
		limit                 int64
		forwarded, ask, moves bool
	}{
		"small":                {body: small, want: "200 owner <nil> " + small},
		"large":                {body: large, want: "200 owner <nil> " + large},
		"forwarded":            {body: small, forwarded: true, want: "200 owner <nil> " + small},
		"after Expect":         {body: small, ask: true, want: "200 owner <nil> " + small},
		"above a limit":        {body: "hello", limit: 3, want: "200 owner http: request body too large hel"},
		"moves":                {body: small, moves: true, want: "200 entry <nil> " + small},
		"moves, wrapped":       {body: small, limit: 1 << 20, moves: true, want: "200 entry <nil> " + small},
		"moves, above a limit": {body: "hello", limit: 3, moves: true, want: "413 "},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startBusy(t, c.limit)
			to, header, got := s.owner, []string(nil), make(chan string, 1)
			if c.forwarded {
				to = s.entry
			}
			if c.ask {
				header = []string{"Expect", "100-continue"}
			}
			go func() { got <- s.send(http.MethodPost, to.url(), c.body, header...) }()
			s.await("the request has arrived", func() bool { return s.inFlight.Load() == 1 })
			if c.moves {
				go s.owner.Drain(t.Context())
				s.await("the owner holds new requests", s.ownerHolds)
			}
			s.release()
			s.want(<-got, c.want)
		})
	}
}

// The client is silent until the handler runs, so the read ahead is still pending. It must not pass through
// MaxBytesReader, which sets a header when the bytes exceed its limit. Go aborts on a shared map.
func TestQueuedBodyOfASilentClient(t *testing.T) {
	for _, mode := range []string{"exceeds the limit", "stays silent", "gets a stream"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			s := newService(t)
			s.handshake = true
			s.configure = func(c *fleet.Config[string]) {
				c.Open = func(context.Context, string, *holder.Lease) (string, error) {
					time.Sleep(500 * time.Millisecond)
					return "", nil
				}
			}
			running := make(chan struct{})
			s.routes = func(at *replica) http.Handler {
				limited := http.MaxBytesHandler(at.Handle(ann, func(w http.ResponseWriter, _ *http.Request, _ string) error {
					h := w.Header()
					close(running)
					for began := time.Now(); time.Since(began) < 200*time.Millisecond; {
						h.Set("Trailer", "Sum")
					}
					h.Del("Removed")
					h.Set("Seen", h.Get("Outer")+h.Get("Connection"))
					io.WriteString(w, "body")
					if mode == "gets a stream" {
						w.(http.Flusher).Flush()
					}
					h.Set("Sum", "sum")
					return nil
				}), 1000)
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					w.Header().Set("Outer", "outer")
					w.Header().Set("Removed", "removed")
					limited.ServeHTTP(w, r)
				})
			}
			conn := must(net.Dial("tcp", s.join("owner").addr))
			defer conn.Close()
			io.WriteString(conn, "PUT /t/ann HTTP/1.1\r\nHost: a\r\nContent-Length: 2000\r\n\r\n")
			<-running
			if mode == "exceeds the limit" {
				conn.Write(make([]byte, 2000))
			}
			r := must(http.ReadResponse(bufio.NewReader(conn), nil))
			body := must(io.ReadAll(r.Body))
			got := fmt.Sprintf("%d %s %s %s %s %s", r.StatusCode, r.Header["Outer"], r.Header["Seen"], r.Header["Removed"], body, r.Trailer["Sum"])
			s.want(got, "200 [outer] [outer] [] body [sum]")
		})
	}
}
