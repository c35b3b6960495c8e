package httpproxy_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// This file compares a move with http.Server.Shutdown, for handlers that know nothing of Tenure.

// takes waits for d, and reports whether the request was not cancelled meanwhile.
func takes(r *http.Request, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-r.Context().Done():
		return false
	}
}

func respondsAfter(d time.Duration, status int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if takes(r, d) {
			w.WriteHeader(status)
			io.WriteString(w, "done")
		}
	}
}

// sleeps ignores its context.
func sleeps(d time.Duration, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(d)
		io.WriteString(w, body)
	}
}

// streams sends one byte per second.
func streams(seconds int, header, value string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(header, value)
		for i := 0; i < seconds && takes(r, time.Second); i++ {
			io.WriteString(w, "x")
			w.(http.Flusher).Flush()
		}
	}
}

// stores blames the client for a broken body, as x/net/webdav does.
func stores(w http.ResponseWriter, r *http.Request) {
	n, err := io.Copy(io.Discard, r.Body)
	if err != nil {
		w.WriteHeader(http.StatusMethodNotAllowed)
	}
	fmt.Fprint(w, n)
}

// slowBody returns a body that sends size bytes per second.
func slowBody(seconds, size int) io.ReadCloser {
	out, in := io.Pipe()
	go func() {
		defer in.Close()
		for range seconds {
			time.Sleep(time.Second)
			in.Write(make([]byte, size))
		}
	}()
	return out
}

// An ordinary is a request and its handler.
type ordinary struct {
	method string
	header http.Header
	upload int // seconds
	serve  http.HandlerFunc
	// differs is the start of the result in a move, if that is not the result under Shutdown.
	// The guide to services must state each such difference.
	differs string
}

var ordinaries = map[string]ordinary{
	"slow read":                        {method: "GET", serve: respondsAfter(15*time.Second, 200)},
	"slow write":                       {method: "POST", serve: respondsAfter(15*time.Second, 201)},
	"slow refusal":                     {method: "DELETE", serve: respondsAfter(10*time.Second, 409)},
	"upload":                           {method: "PUT", upload: 15, serve: stores},
	"upload that asks first":           {method: "PUT", upload: 10, serve: stores, header: http.Header{"Expect": {"100-continue"}}},
	"download":                         {method: "GET", serve: streams(15, "Content-Length", "15")},
	"export":                           {method: "GET", serve: streams(15, "Content-Type", "text/csv")},
	"events of a write":                {method: "POST", serve: streams(15, "Content-Type", "text/event-stream")},
	"RPC stream with a deadline":       {method: "POST", serve: streams(15, "Content-Type", "application/connect+json"), header: http.Header{"Content-Type": {"application/connect+json"}, "Connect-Timeout-Ms": {"60000"}}},
	"read that ignores its context":    {method: "GET", serve: sleeps(18*time.Second, "done")},
	"silent write that ignores it too": {method: "POST", serve: sleeps(18*time.Second, "")},
	"export that ignores it too": {method: "GET", serve: func(w http.ResponseWriter, r *http.Request) {
		flush("Content-Type", "text/csv")(w)
		sleeps(18*time.Second, "last")(w, r)
	}},
	"write that checks it only at first": {method: "POST", serve: func(w http.ResponseWriter, r *http.Request) {
		if r.Context().Err() == nil {
			sleeps(18*time.Second, "done")(w, r)
		}
	}},
	"long poll that changes its request": {method: "GET", header: http.Header{"Authorization": {"ann"}}, serve: func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header.Get("Authorization"), r.URL.Path)
		r.Header.Del("Authorization")
		r.URL.Path = "/"
		takes(r, 20*time.Second)
	}},

	"subscription":    {method: "GET", serve: streams(15, "Content-Type", "text/event-stream"), differs: "200 x"},
	"RPC stream":      {method: "POST", serve: streams(15, "Content-Type", "application/connect+json"), header: http.Header{"Content-Type": {"application/connect+json"}}, differs: "aborted"},
	"too slow write":  {method: "POST", serve: respondsAfter(25*time.Second, 201), differs: "503 unavailable (may have been applied)"},
	"too slow upload": {method: "PUT", upload: 25, serve: stores, differs: "503 "},
	"too slow export": {method: "GET", serve: streams(25, "Content-Type", "text/csv"), differs: "aborted"},
	"too slow upload that ignores its error": {method: "PUT", upload: 25, differs: "503 ", serve: func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.WriteHeader(http.StatusCreated)
	}},
	"too slow write that asks for the cause": {method: "POST", differs: "503 ", serve: func(_ http.ResponseWriter, r *http.Request) {
		for i := 0; i < 25 && context.Cause(r.Context()) == nil; i++ {
			time.Sleep(time.Second)
		}
	}},
}

// result returns what the client of an ordinary request sees.
func (s *rollout) result(o ordinary, addr string) string {
	r := must(http.NewRequest(o.method, "http://"+addr+"/t/ann", nil))
	if o.header != nil {
		r.Header = o.header
	}
	if o.upload > 0 {
		r.Body = slowBody(o.upload, 1000)
	}
	response, err := s.client.Do(r)
	if err != nil {
		return "error: " + err.Error()
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return "aborted"
	}
	return fmt.Sprintf("%d %s (%s)", response.StatusCode, body, response.Header.Get("Content-Type"))
}

// stop shuts a replica down, with the time that package service gives its drain.
func (s *rollout) stop(r *replica) {
	ctx, cancel := context.WithTimeout(s.Context(), 25*time.Second)
	defer cancel()
	if err := r.Drain(ctx); err != nil {
		s.Error(err)
	}
	if err := r.server.Shutdown(s.Context()); err != nil {
		s.Error(err)
	}
}

// keepBusy sends a short write every 500 ms for 20 s. None may fail.
func (s *rollout) keepBusy() {
	for i := range 40 {
		s.drains.Go(func() {
			time.Sleep(time.Duration(i) * 500 * time.Millisecond)
			s.want(s.send("POST", s.next.url()+"?short", "body"), "200 ")
		})
	}
}

func TestMoveIsLikeShutdown(t *testing.T) {
	const signalAfter = 200 * time.Millisecond
	for name, o := range ordinaries {
		for _, proto := range drawProtocols() {
			for event, move := range map[string]func(*rollout){"cordon": (*rollout).cordon, "shutdown": func(s *rollout) { s.stop(s.old) }} {
				t.Run(name+"/"+event+"/"+proto, func(t *testing.T) {
					inRollout(t, proto, func(w http.ResponseWriter, r *http.Request, _ string) {
						if !r.URL.Query().Has("short") {
							o.serve(w, r)
						}
					}, func(s *rollout) {
						s.syncs.Store(true)
						plain := &http.Server{Handler: o.serve, Protocols: s.old.server.Protocols}
						go plain.Serve(must(s.network.Listen("plain:80")))
						time.AfterFunc(signalAfter, func() { plain.Shutdown(s.Context()) })
						want := s.result(o, "plain:80")
						if _, err := strconv.Atoi(want[:3]); err != nil {
							s.Fatal("the plain server gave", want)
						}
						for route, at := range map[string]*replica{"direct": s.old, "forwarded": s.next} {
							s.drains.Go(func() {
								got := s.result(o, at.addr)
								if (got == want) != (o.differs == "") || !strings.HasPrefix(got, o.differs) {
									s.Errorf("%s: got %q; Shutdown gives %q, and the stated difference is %q", route, got, want, o.differs)
								}
							})
						}
						s.keepBusy()
						time.Sleep(signalAfter)
						move(s)
						s.drains.Wait()
						if owner, _ := s.next.Owner("ann"); !owner.Here {
							s.Error("the tenant has not moved")
						}
					})
				})
			}
		}
	}
}

func TestFiniteRequestsPassThroughAStoppingReplica(t *testing.T) {
	for _, name := range []string{"slow read", "slow write", "upload", "download", "export", "events of a write"} {
		o := ordinaries[name]
		inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) { o.serve(w, r) }, func(s *rollout) {
			want := s.result(o, s.old.addr)
			s.drains.Go(func() { s.want(s.result(o, s.next.addr), want) })
			time.Sleep(time.Second)
			s.stop(s.next)
		})
	}
}

// A load balancer sends requests to a stopping replica until it has noticed the shutdown.
func TestLateArrivalsFinishBeforeTheExit(t *testing.T) {
	o := ordinaries["slow write"]
	inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) { o.serve(w, r) }, func(s *rollout) {
		for i := range 8 {
			s.drains.Go(func() {
				time.Sleep(time.Duration(i) * 500 * time.Millisecond)
				s.want(s.result(o, s.old.addr), "201 done")
			})
		}
		time.Sleep(100 * time.Millisecond)
		began := time.Now()
		s.stop(s.old)
		if took := time.Since(began); took > 25*time.Second {
			s.Errorf("the shutdown took %v", took)
		}
	})
}

func TestLargeUploadWaitsForALongMove(t *testing.T) {
	inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) { stores(w, r) }, func(s *rollout) {
		s.drains.Go(func() { s.want(s.result(ordinaries["upload"], s.old.addr), "200 ") })
		time.AfterFunc(100*time.Millisecond, s.cordon)
		time.Sleep(2 * time.Second)
		s.want(s.send("PUT", s.next.url(), strings.Repeat("x", 3<<20)), "200 3145728")
	})
}

func TestWaitUsesNoneOfTheServersTimeouts(t *testing.T) {
	for _, proto := range []string{"HTTP1", "HTTP2"} {
		t.Run(proto, func(t *testing.T) {
			inRollout(t, proto, func(w http.ResponseWriter, r *http.Request, _ string) { stores(w, r) }, func(s *rollout) {
				for _, r := range []*replica{s.old, s.next} {
					r.server.ReadTimeout = 8 * time.Second
					r.server.WriteTimeout = 8 * time.Second
				}
				go s.old.Do(s.Context(), "ann", func(context.Context, string) error { time.Sleep(14 * time.Second); return nil })
				time.AfterFunc(100*time.Millisecond, s.cordon)
				time.Sleep(2 * time.Second)
				for _, at := range []*replica{s.old, s.next} {
					for _, size := range []int{5, 50_000} {
						s.drains.Go(func() { s.want(s.send("POST", at.url(), strings.Repeat("x", size)), fmt.Sprint("200 ", size)) })
						s.drains.Go(func() { s.want(s.send("POST", at.url()+"?hide", strings.Repeat("x", size)), fmt.Sprint("200 ", size)) })
					}
				}
			})
		})
	}
}

// Over HTTP/1, a read deadline that is set after the end of the body cancels the request.
func TestWaitSetsNoDeadlineForABodyThatWasRead(t *testing.T) {
	inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) { respondsAfter(7*time.Second, 201)(w, r) }, func(s *rollout) {
		s.next.server.ReadTimeout = 2 * time.Second
		s.lapse()
		s.old.server.Close()
		for range 10 {
			time.Sleep(time.Second)
			s.drains.Go(func() { s.want(s.send("POST", s.next.url()+"?buffer", strings.Repeat("x", 20_000)), "201 done") })
		}
	})
}

func TestSlowReadIsNotRestartedLate(t *testing.T) {
	inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) { respondsAfter(14*time.Second, 200)(w, r) }, func(s *rollout) {
		s.drains.Go(func() { s.want(s.send("GET", s.old.url(), ""), "200 done") })
		time.AfterFunc(time.Second, s.drain)
		time.Sleep(12 * time.Second)
		s.want(s.send("POST", s.next.url(), ""), "200 done")
		if s.runs.Load() != 2 {
			s.Errorf("two requests ran %d times", s.runs.Load())
		}
	})
}

func TestWaitingWriteOfAClientThatHasGoneNeverRuns(t *testing.T) {
	inRollout(t, "HTTP1", func(http.ResponseWriter, *http.Request, string) {}, func(s *rollout) {
		go s.old.Do(s.Context(), "ann", func(context.Context, string) error { time.Sleep(14 * time.Second); return nil })
		time.AfterFunc(100*time.Millisecond, s.cordon)
		time.Sleep(2 * time.Second)
		s.client.Timeout = 3 * time.Second
		s.want(s.send("POST", s.old.url(), "body"), "error: ")
		s.want(s.send("POST", s.next.url(), "body"), "error: ")
		time.Sleep(time.Minute)
		if s.runs.Load() > 0 {
			s.Errorf("%d abandoned writes have run", s.runs.Load())
		}
	})
}

func TestLongPollPausesItsTenantOnlyBriefly(t *testing.T) {
	inRollout(t, "HTTP1", func(_ http.ResponseWriter, r *http.Request, _ string) {
		if r.Method == "GET" {
			takes(r, 30*time.Second)
		}
	}, func(s *rollout) {
		s.drains.Go(func() { s.want(s.send("GET", s.old.url(), ""), "200 ") })
		time.AfterFunc(time.Second, s.cordon)
		time.Sleep(2 * time.Second)
		began := time.Now()
		s.want(s.send("POST", s.next.url(), ""), "200 ")
		if took := time.Since(began); took > 4*time.Second {
			s.Errorf("a write waited for %v", took)
		}
	})
}

// A read may be the reason why its owner has stopped, and would then stop the next one too.
func TestReadWhoseOwnerVanishesIsNotRepeated(t *testing.T) {
	inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) { sleeps(time.Minute, "")(w, r) }, func(s *rollout) {
		time.AfterFunc(time.Second, s.lapse)
		s.want(s.send("GET", s.next.url(), ""), "503 unavailable (may have been applied)")
		if s.runs.Load() != 1 {
			s.Errorf("%d runs, want 1", s.runs.Load())
		}
		time.Sleep(time.Minute)
	})
}

// A pausedBody returns its bytes only after a pause, which no deadline can interrupt.
type pausedBody struct{ pause time.Duration }

func (b pausedBody) Read(p []byte) (int, error) {
	time.Sleep(b.pause)
	return copy(p, "late"), io.EOF
}

func TestNoBodyIsReadAfterTheLeaseHasLapsed(t *testing.T) {
	var stored atomic.Int64
	inRollout(t, "HTTP1", func(_ http.ResponseWriter, r *http.Request, _ string) {
		n, _ := io.Copy(io.Discard, r.Body)
		stored.Add(n)
	}, func(s *rollout) {
		s.lapse()
		response := httptest.NewRecorder()
		s.old.server.Handler.ServeHTTP(response, httptest.NewRequest("PUT", "/", pausedBody{holder.DefaultTTL}))
		if response.Code != 503 || stored.Load() > 0 {
			s.Errorf("status %d, and the handler got %d bytes", response.Code, stored.Load())
		}
	})
}

func TestForwardedConnectIsRefused(t *testing.T) {
	inRollout(t, "HTTP1", nil, func(s *rollout) {
		s.want(s.send("CONNECT", "http://next:80", ""), "501 cannot forward a CONNECT")
	})
}

func TestBacklogOpensFewConnections(t *testing.T) {
	inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) { sleeps(time.Millisecond, "")(w, r) }, func(s *rollout) {
		var dials atomic.Int32
		s.transport = &http.Transport{MaxIdleConnsPerHost: 256, DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == s.next.addr {
				time.Sleep(time.Duration(dials.Add(1)) * 20 * time.Millisecond) // handshakes share the CPU
			}
			return s.dial(ctx, network, addr)
		}}
		entry := s.add("entry", s.store, nil)
		if err := fleet.Cordon(s.Context(), s.store, "svc", "entry"); err != nil {
			s.Fatal(err)
		}
		time.Sleep(time.Minute)
		s.lapse()
		s.old.server.Close()
		time.Sleep(time.Second)
		for range 300 {
			s.drains.Go(func() { s.want(s.send("POST", entry.url(), ""), "200 ") })
		}
		s.drains.Wait()
		if n := dials.Load(); n > 32 {
			s.Errorf("300 requests have opened %d connections", n)
		}
	})
}
