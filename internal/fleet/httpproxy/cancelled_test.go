package httpproxy_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/wire/wiretest"
)

// A rollout is two replicas in virtual time. "old" owns the tenant, and "next" takes it over.
type rollout struct {
	*service
	network   *wiretest.Host
	old, next *replica
	oldStore  *stallingStore
	log       logBuffer
	syncs     atomic.Bool // Sync fails if its context is cancelled, as that of a database does
	runs      atomic.Int32
	drains    sync.WaitGroup
	lease     atomic.Pointer[holder.Lease] // the newest
	transport http.RoundTripper            // of the replica that is added next
}

// A plainHandler knows nothing of moves. at names its replica.
type plainHandler func(w http.ResponseWriter, r *http.Request, at string)

// A stallingStore delays renewals, as a pause of their process does.
type stallingStore struct {
	*holdertest.Store
	until atomic.Pointer[time.Time]
}

func (s *stallingStore) Renew(ctx context.Context, req tenure.RenewRequest) []tenure.Result {
	if until := s.until.Load(); until != nil {
		time.Sleep(time.Until(*until))
	}
	return s.Store.Renew(ctx, req)
}

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) count(part string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.Count(b.text.String(), part)
}

func inRollout(t *testing.T, proto string, serve plainHandler, test func(*rollout)) {
	if proto == "HTTP2" {
		isolateHTTP2(t)
	}
	synctest.Test(t, func(t *testing.T) {
		s := &rollout{service: &service{TB: t, store: holdertest.NewStore(tenure.MonotonicClock())}, network: wiretest.NewNet().Host("host")}
		s.oldStore = &stallingStore{Store: s.store}
		protocols := new(http.Protocols)
		protocols.SetHTTP1(proto == "HTTP1")
		protocols.SetUnencryptedHTTP2(proto == "HTTP2")
		s.client = &http.Client{Transport: &http.Transport{DialContext: s.dial, Protocols: protocols}, Timeout: 5 * time.Minute}
		t.Cleanup(func() { time.Sleep(2 * time.Minute) }) // lets connections finish closing
		s.transport = &http.Transport{DialContext: s.dial}
		s.old = s.own(s.add("old", s.oldStore, serve))
		s.next = s.add("next", s.store, serve)
		time.Sleep(time.Second)
		synctest.Wait() // The servers have read their settings, which a test may now change.
		test(s)
		s.drains.Wait() // a response can end before the drain that has ended it
	})
}

func (s *rollout) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	return s.network.Dial(ctx, addr)
}

func (s *rollout) add(name string, cluster fleet.Cluster, serve plainHandler) *replica {
	f := must(fleet.Join(s.Context(), fleet.Config[string]{
		Name: "svc", Cluster: cluster, Replica: name, Addr: name + ":80", Clock: tenure.MonotonicClock(),
		Transport: s.transport, Logger: hclog.New(&hclog.LoggerOptions{Output: &s.log}),
		Tenants: fleet.OnDemand(fleet.Demand{Idle: time.Minute}),
		Sync: func(_ string, ctx context.Context) error {
			if s.syncs.Load() {
				return ctx.Err()
			}
			return nil
		},
		Open: func(_ context.Context, _ string, lease *holder.Lease) (string, error) {
			s.lease.Store(lease)
			return name, nil
		},
	}))
	server := &http.Server{WriteTimeout: 32 * time.Second, Protocols: new(http.Protocols), ErrorLog: log.New(&s.log, "", 0)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	handler := f.Handle(ann, func(w http.ResponseWriter, r *http.Request, at string) error {
		s.runs.Add(1)
		serve(w, r, at)
		return nil
	})
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("timeout") {
			ctx, cancel := context.WithTimeout(r.Context(), time.Second)
			defer cancel()
			r = r.WithContext(ctx)
		}
		if r.URL.Query().Has("buffer") {
			r.Body = io.NopCloser(bytes.NewReader(must(io.ReadAll(r.Body))))
		}
		if r.URL.Query().Has("hide") {
			f.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				handler.ServeHTTP(struct{ http.ResponseWriter }{w}, r)
			})).ServeHTTP(w, r)
			return
		}
		handler.ServeHTTP(w, r)
	})
	go server.Serve(f.Listener(must(s.network.Listen(name + ":80"))))
	s.Cleanup(func() { server.Close(); f.Close() })
	return &replica{Fleet: f, name: name, addr: name + ":80", server: server}
}

func (s *rollout) cordon() {
	if err := fleet.Cordon(s.Context(), s.store, "svc", "old"); err != nil {
		s.Error(err)
	}
}

func (s *rollout) drain() {
	s.drains.Add(1)
	defer s.drains.Done()
	if err := s.old.Drain(s.Context()); err != nil {
		s.Error(err)
	}
}

// lapse lets the leases of the old owner expire.
func (s *rollout) lapse() {
	until := time.Now().Add(holder.DefaultTTL + time.Second)
	s.oldStore.until.Store(&until)
}

// failures returns the number of requests that the replicas count as failed.
func (s *rollout) failures() (n int) {
	for _, r := range []*replica{s.old, s.next} {
		var metrics strings.Builder
		_ = r.WriteMetrics(&metrics)
		_, rest, _ := strings.Cut(metrics.String(), "\ntenure_fleet_request_errors_total{fleet=\"svc\"} ")
		var count int
		must(fmt.Sscan(rest, &count))
		n += count
	}
	return n
}

var departures = map[string]func(*rollout){"move": (*rollout).cordon, "drain": (*rollout).drain, "lapse": (*rollout).lapse}

// untilCancelled returns a handler that calls before and after around a cancellation on the
// old owner. On the next one, it responds after 30 s.
func untilCancelled(before, after func(http.ResponseWriter)) plainHandler {
	return func(w http.ResponseWriter, r *http.Request, at string) {
		if at == "next" {
			time.Sleep(30 * time.Second)
			fmt.Fprint(w, "from next", w.Header()["Stale"])
			return
		}
		before(w)
		<-r.Context().Done()
		after(w)
	}
}

func nothing(http.ResponseWriter) {}

func write(text string) func(http.ResponseWriter) {
	return func(w http.ResponseWriter) { io.WriteString(w, text) }
}

// flush sets a header, and sends a first row.
func flush(name, value string) func(http.ResponseWriter) {
	return func(w http.ResponseWriter) {
		w.Header().Set(name, value)
		io.WriteString(w, "row")
		w.(http.Flusher).Flush()
	}
}

func compressed(text string) func(http.ResponseWriter) {
	return func(w http.ResponseWriter) {
		w.Header().Set("Content-Encoding", "gzip")
		z := gzip.NewWriter(w)
		io.WriteString(z, text)
		z.Close()
	}
}

func setStatus(code string) func(http.ResponseWriter) {
	return func(w http.ResponseWriter) { w.Header().Set("Grpc-Status", code) }
}

func TestCancelledResponses(t *testing.T) {
	const aborted, unknown, repeated = "error: ", "503 unavailable (may have been applied)", "200 from next[]"
	rpc := flush("Trailer", "Grpc-Status")
	for name, c := range map[string]struct {
		method        string
		before, after func(http.ResponseWriter)
		want, lapsed  string // lapsed is the result without the lease, if that differs
	}{
		"silent poll":               {"GET", nothing, nothing, repeated, ""},
		"poll that fails":           {"GET", nothing, func(w http.ResponseWriter) { http.Error(w, "cancelled", 500) }, repeated, ""},
		"poll that flushes":         {"GET", nothing, flush("Stale", "1"), repeated, ""},
		"buffered export":           {"GET", write("row"), nothing, repeated, ""},
		"silent write":              {"POST", nothing, nothing, unknown, ""},
		"write with a header":       {"POST", nothing, func(w http.ResponseWriter) { w.Header().Set("Stale", "1") }, unknown, ""},
		"write with a status":       {"POST", nothing, func(w http.ResponseWriter) { w.WriteHeader(201) }, "201 ", unknown},
		"write that redirects":      {"POST", nothing, func(w http.ResponseWriter) { w.WriteHeader(303) }, "303 ", unknown},
		"status and a flush":        {"POST", nothing, func(w http.ResponseWriter) { w.WriteHeader(201); flush("A", "b")(w) }, "201 row", unknown},
		"status of a stream":        {"POST", func(w http.ResponseWriter) { w.WriteHeader(202); flush("A", "b")(w) }, nothing, aborted, ""},
		"status before a follow-up": {"POST", func(w http.ResponseWriter) { w.WriteHeader(201); write("id")(w) }, nothing, "201 id", unknown},
		"status before the work":    {"POST", func(w http.ResponseWriter) { w.WriteHeader(201); time.Sleep(time.Second); write("row")(w) }, nothing, unknown, ""},
		"write with a body":         {"POST", nothing, write("done"), unknown, ""},
		"write that blames":         {"POST", nothing, func(w http.ResponseWriter) { w.WriteHeader(405) }, unknown, ""},
		"write that fails":          {"POST", nothing, func(w http.ResponseWriter) { w.WriteHeader(502) }, "502 ", unknown},
		"write inside gin":          {"POST", nothing, func(w http.ResponseWriter) { w.WriteHeader(200) }, unknown, ""},
		"compressed silence":        {"POST", nothing, compressed(""), unknown, ""},
		"compressed body":           {"POST", nothing, compressed("done"), unknown, ""},
		"events of a write":         {"POST", flush("Content-Type", "text/event-stream"), nothing, aborted, ""},
		"gRPC with only an OK":      {"POST", nothing, func(w http.ResponseWriter) { setStatus("0")(w); w.(http.Flusher).Flush() }, unknown, ""},
		"export":                    {"GET", flush("Content-Type", "text/csv"), nothing, aborted, ""},
		"large export":              {"POST", write(strings.Repeat("x", 2<<20)), nothing, aborted, ""},
		"short of its length":       {"GET", flush("Content-Length", "4"), nothing, aborted, ""},
		"with its last byte":        {"GET", flush("Content-Length", "4"), write("!"), "200 row!", aborted},
		"events":                    {"GET", flush("Content-Type", "text/event-stream; charset=utf-8"), write("!"), "200 row!", aborted},
		"gRPC without status":       {"POST", rpc, nothing, aborted, ""},
		"gRPC with an error":        {"POST", rpc, setStatus("14"), "200 row", aborted},
		"gRPC with a late OK":       {"POST", rpc, setStatus("0"), aborted, ""},
		"gRPC that has its OK":      {"POST", func(w http.ResponseWriter) { rpc(w); setStatus("0")(w) }, nothing, "200 row", aborted},
	} {
		for event, depart := range departures {
			for _, proto := range drawProtocols() {
				if event == "drain" && proto == "HTTP2" { // it cancels as a move does
					continue
				}
				t.Run(name+"/"+event+"/"+proto, func(t *testing.T) {
					inRollout(t, proto, untilCancelled(c.before, c.after), func(s *rollout) {
						want := c.want
						if event == "lapse" && c.lapsed != "" {
							want = c.lapsed
						}
						var clients sync.WaitGroup
						for _, at := range []*replica{s.old, s.next} {
							clients.Go(func() { s.want(s.send(c.method, at.url(), ""), want) })
						}
						time.Sleep(2 * fleet.DefaultPatience) // the wait for the first owner is over
						depart(s)
						clients.Wait()
						if runs := s.runs.Load(); want == repeated && (runs != 4 || s.failures() > 0) || want != repeated && runs != 2 {
							s.Errorf("two requests ran %d times, and %d failed", runs, s.failures())
						}
					})
				})
			}
		}
	}
}

func TestHeadIsRepeatedButNotAGetWithABody(t *testing.T) {
	inRollout(t, "HTTP1", untilCancelled(write("row"), nothing), func(s *rollout) {
		time.AfterFunc(time.Second, s.cordon)
		var clients sync.WaitGroup
		clients.Go(func() { s.want(s.send("HEAD", s.old.url(), ""), "200 ") })
		clients.Go(func() { s.want(s.send("GET", s.old.url(), "query"), "503 ") })
		clients.Wait()
		if s.runs.Load() != 3 {
			s.Errorf("%d runs, want 3", s.runs.Load())
		}
	})
}

func TestPollThatEndsItselfIsNotRepeated(t *testing.T) {
	inRollout(t, "HTTP1", untilCancelled(nothing, func(w http.ResponseWriter) { w.WriteHeader(204) }), func(s *rollout) {
		time.AfterFunc(time.Second, s.cordon)
		s.want(s.send("GET", s.old.url(), ""), "204 ")
	})
}

func TestRepeatDropsTheHandlersDeadline(t *testing.T) {
	limit := func(w http.ResponseWriter) {
		http.NewResponseController(w).SetWriteDeadline(time.Now().Add(10 * time.Second))
	}
	inRollout(t, "HTTP1", untilCancelled(limit, nothing), func(s *rollout) {
		s.old.server.WriteTimeout = 0
		time.AfterFunc(time.Second, s.cordon)
		s.want(s.send("GET", s.old.url(), ""), "200 from next")
	})
}

func TestClientThatHasGoneCausesNoRepeat(t *testing.T) {
	slowReturn := untilCancelled(nothing, func(http.ResponseWriter) { time.Sleep(3 * time.Second) })
	for _, method := range []string{"GET", "POST"} {
		for _, patience := range []time.Duration{time.Second, 14 * time.Second, 17 * time.Second} { // the move cancels after 15.5 s
			inRollout(t, "HTTP1", slowReturn, func(s *rollout) {
				s.client.Timeout = patience
				go s.send(method, s.old.url(), "")
				go s.send(method, s.next.url(), "")
				synctest.Wait()
				s.cordon()
				time.Sleep(time.Minute)
				if s.runs.Load() != 2 || s.failures() > 0 || s.log.count("a request failed")+s.log.count("[ERROR]") > 0 {
					s.Errorf("%s for %v: %d runs, %d failures, log:\n%s", method, patience, s.runs.Load(), s.failures(), &s.log.text)
				}
			})
		}
	}
}

// A closing tenant admits requests while a slow one stalls it, but must not admit a repeated one.
func TestRepeatedReadWaitsForTheNextOwner(t *testing.T) {
	inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, at string) {
		if r.Method == "POST" {
			time.Sleep(900 * time.Millisecond)
		} else if at == "old" {
			_ = fleet.BeforeSend(r.Context())
			<-r.Context().Done()
		}
		io.WriteString(w, at)
	}, func(s *rollout) {
		time.AfterFunc(10*time.Second, s.cordon)
		time.AfterFunc(9900*time.Millisecond, func() { s.want(s.send("POST", s.old.url(), ""), "200 old") })
		s.want(s.send("GET", s.old.url(), ""), "200 next")
		if s.runs.Load() != 3 {
			s.Errorf("%d runs, want 3", s.runs.Load())
		}
	})
}

func TestRepeatsAreLimited(t *testing.T) {
	var current *rollout
	inRollout(t, "HTTP1", func(_ http.ResponseWriter, r *http.Request, _ string) {
		_ = current.old.Do(r.Context(), "ann", func(context.Context, string) error { return fleet.ErrBroken })
		<-r.Context().Done()
	}, func(s *rollout) {
		current = s
		s.next.Close() // or the tenant could reopen there
		s.want(s.send("GET", s.old.url(), ""), "503 unavailable (may have been applied)")
		if s.runs.Load() != 11 {
			s.Errorf("%d runs, want 11", s.runs.Load())
		}
	})
}

func TestOnlyTheFleetsCancellationCounts(t *testing.T) {
	inRollout(t, "HTTP1", untilCancelled(nothing, write("timeout")), func(s *rollout) {
		s.want(s.send("GET", s.old.url()+"?timeout", ""), "200 timeout")
		response := httptest.NewRecorder()
		s.old.Handle(ann, func(http.ResponseWriter, *http.Request, string) error {
			s.runs.Add(1)
			return tenure.ErrFenced // of another tenant
		}).ServeHTTP(response, httptest.NewRequest("GET", "/", nil))
		if response.Code != 503 || s.runs.Load() != 2 {
			s.Errorf("status %d after %d runs", response.Code, s.runs.Load())
		}
	})
}

// The second check of a lease that has resumed passes.
func TestCancellationByALeaseThatResumes(t *testing.T) {
	inRollout(t, "HTTP1", untilCancelled(nothing, func(http.ResponseWriter) { time.Sleep(2 * time.Second) }), func(s *rollout) {
		s.next.Close()
		until := time.Now().Add(s.lease.Load().Remaining() + 100*time.Millisecond)
		s.oldStore.until.Store(&until)
		s.want(s.send("POST", s.old.url(), ""), "503 ")
	})
}

func TestDrainedReplicaClosesALongPoll(t *testing.T) {
	inRollout(t, "HTTP1", func(_ http.ResponseWriter, r *http.Request, _ string) { <-r.Context().Done() }, func(s *rollout) {
		time.AfterFunc(time.Second, s.drain)
		s.want(s.send("GET", s.old.url(), ""), "error: ", "EOF")
	})
}

// A lateCanceller is a transport whose response always wins the race with a cancellation.
type lateCanceller struct{ http.RoundTripper }

func (t lateCanceller) RoundTrip(r *http.Request) (*http.Response, error) {
	return t.RoundTripper.RoundTrip(r.WithContext(context.WithoutCancel(r.Context())))
}

// A handler can react to a closing connection faster than the sender closes it.
func TestResponseAfterTheSendersCancellationIsDropped(t *testing.T) {
	for method, want := range map[string]string{"POST": "503 ", "PUT": "error: "} {
		inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) {
			if r.Method == "PUT" {
				flush("Content-Type", "text/csv")(w)
			}
			time.Sleep(31500 * time.Millisecond) // a drained sender has given up by then
		}, func(s *rollout) {
			s.transport = lateCanceller{s.transport}
			entry := s.add("entry", s.store, nil)
			time.Sleep(time.Second)
			time.AfterFunc(time.Second, func() { _ = entry.Drain(s.Context()) })
			s.want(s.send(method, entry.url(), ""), want)
		})
	}
}

func TestCloseNotify(t *testing.T) {
	inRollout(t, "HTTP1", func(w http.ResponseWriter, _ *http.Request, _ string) {
		flush("Content-Type", "text/event-stream")(w)
		<-w.(interface{ CloseNotify() <-chan bool }).CloseNotify()
	}, func(s *rollout) {
		time.AfterFunc(time.Second, s.drain)
		s.want(s.send("GET", s.old.url(), ""), "200 row")
	})
}

func TestForwardedResponseWithAnUnsetTrailerEnds(t *testing.T) {
	inRollout(t, "HTTP2", func(w http.ResponseWriter, _ *http.Request, _ string) { flush("Trailer", "Sum")(w) }, func(s *rollout) {
		s.want(s.send("GET", s.next.url(), ""), "200 row")
	})
}

// A routerWriter is like the writer in the context of a gin request.
type routerWriter struct{ *httptest.ResponseRecorder }

func (w routerWriter) Written() bool { return w.Body.Len() > 0 }

func TestResponsePastHandleIsReportedOnce(t *testing.T) {
	inRollout(t, "HTTP1", nil, func(s *rollout) {
		request := func(respond func(inner, outer http.ResponseWriter)) {
			outer := routerWriter{httptest.NewRecorder()}
			s.old.Handle(ann, func(w http.ResponseWriter, _ *http.Request, _ string) error {
				respond(w, outer)
				return nil
			}).ServeHTTP(outer, httptest.NewRequest("GET", "/", nil))
		}
		const warning = "has responded past Handle"
		request(func(_, _ http.ResponseWriter) {})
		request(func(inner, _ http.ResponseWriter) { write("row")(inner) })
		request(func(inner, _ http.ResponseWriter) { flush("A", "b")(inner) })
		synctest.Wait()
		if s.log.count(warning) != 0 {
			s.Error("a correct handler caused the warning")
		}
		for range 2 {
			request(func(_, outer http.ResponseWriter) { write("row")(outer) })
		}
		synctest.Wait()
		if n := s.log.count(warning); n != 1 {
			s.Errorf("%d warnings, want 1", n)
		}
	})
}
