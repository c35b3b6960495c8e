package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
)

// Every verb of the client does at the backend what it says.
func TestClientVerbs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, n, ctx := newFake(), &network{}, t.Context()
		n.serve(t, "n1:1", NewHandler(Config{Backend: f}))
		c := n.client(t, "n1:1")
		for _, key := range []string{"a/b", "..", ".", "a//b", "%", "%2F", "ü", "a b", "a+b", "?#&;", strings.Repeat("ü", 256)} {
			g, err := c.Acquire(ctx, AcquireRequest{Key: key, Owner: "r1", RequestID: "a", TTLMillis: 1000})
			want := tenure.Record{Key: key, Owner: "r1", Epoch: 1, Held: true}
			if err != nil || g != (Grant{want, 1000}) {
				t.Fatalf("%s: %+v, %v", key, g, err)
			}
			lease, err := c.Get(ctx, key)
			if err != nil || lease != (Lease{Record: want, TTLMillis: 1000, RemainingMillis: 500}) {
				t.Fatalf("%s: %+v, %v", key, lease, err)
			}
		}
		results, err := c.Renew(ctx, RenewRequest{Owner: "r1", TTLMillis: 2000, Tenures: []Tenure{{"ü", 1}, {"x", 1}}})
		if err != nil || results[0].Err != nil || results[0].Grant.TTLMillis != 2000 || !errors.Is(results[1].Err, tenure.ErrLost) {
			t.Errorf("%+v, %v", results, err)
		}
		if g, err := c.Forget(ctx, ForgetRequest{Key: "ü", Owner: "r1", Epoch: 1}); err != nil || g.Record.ForgottenAtEpoch != 1 {
			t.Errorf("%+v, %v", g, err)
		}
		results, err = c.Release(ctx, ReleaseRequest{Owner: "r1", Tenures: []Ending{{Key: "ü", Epoch: 1}, {Key: "%", RequestID: "a"}}})
		if err != nil || results[0].Grant.Record.Held || results[1].Err != nil {
			t.Errorf("%+v, %v", results, err)
		}
		var keys []string
		for l := (tenure.Listing{Owner: "r1", Prefix: "a", Limit: 2}); ; {
			p, err := c.List(ctx, l)
			if err != nil {
				t.Fatal(err)
			}
			for _, lease := range p.Leases {
				keys = append(keys, lease.Record.Key)
			}
			if l.Cursor = p.Cursor; p.Cursor == "" {
				break
			}
		}
		if want := []string{"a b", "a+b", "a//b", "a/b"}; !slices.Equal(keys, want) {
			t.Errorf("listed %q, not %q", keys, want)
		}
		if s, err := c.Status(ctx); err != nil || !reflect.DeepEqual(s, StatusOf(f.Status())) {
			t.Errorf("%+v, %v", s, err)
		}
		if err := c.Join(ctx, JoinRequest{ID: "../n3", Addr: "h:1", Nonvoter: true}); err != nil {
			t.Error(err)
		}
		if err := c.Transfer(ctx, "n2"); err != nil {
			t.Error(err)
		}
		if err := c.Remove(ctx, "n1"); err != nil {
			t.Error(err)
		}
		members, err := c.Members(ctx)
		want := []Member{{ID: "n2", Incarnation: "b2", Addr: "127.0.0.1:7401", Voter: true, Leader: true}, {ID: "../n3", Addr: "h:1"}}
		if err != nil || !slices.Equal(members, want) {
			t.Errorf("%+v, %v", members, err)
		}
		if err := c.Remove(ctx, "../n3"); err != nil || len(f.members) != 1 {
			t.Errorf("%v, %+v", err, f.members)
		}
	})
}

// A refusal comes back as the error that it stands for.
func TestClientErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, n, ctx := newFake(), &network{}, t.Context()
		n.serve(t, "n1:1", NewHandler(Config{Backend: f}))
		c := n.client(t, "n1:1")
		grantOf(f, "k")
		_, err := c.Acquire(ctx, AcquireRequest{Key: "k", Owner: "r2", RequestID: "a", TTLMillis: 1000})
		var held *tenure.HeldError
		if !errors.As(err, &held) || held.Record.Owner != "r1" || held.Remaining != 1501*time.Millisecond {
			t.Errorf("%v", err)
		}
		_, err = c.Forget(ctx, ForgetRequest{Key: "k", Owner: "r2", Epoch: 7})
		want := &tenure.LostError{Key: "k", Owner: "r2", Epoch: 7, Record: tenure.Record{Key: "k", Owner: "r1", Epoch: 1, Held: true}}
		if !reflect.DeepEqual(err, error(want)) {
			t.Errorf("%#v", err)
		}
		_, err = c.Renew(ctx, RenewRequest{Owner: "r2", TTLMillis: 5})
		var invalid *tenure.InvalidError
		if !errors.As(err, &invalid) || invalid.Field != "ttl_ms" {
			t.Errorf("%v", err)
		}
	})
}

// recorder is a node that answers in one way and counts.
type recorder struct {
	answer func(w http.ResponseWriter)
	asked  int
}

func (r *recorder) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	if req.URL.Path == "/readyz" {
		return
	}
	r.asked++
	r.answer(w)
}

func refusing(err error) *recorder {
	return &recorder{answer: func(w http.ResponseWriter) { refuse(w, err) }}
}

func saying(status int, body string) *recorder {
	return &recorder{answer: func(w http.ResponseWriter) {
		w.Header().Set("Location", "/elsewhere") // of account to a 302 only
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}}
}

func breaking() *recorder {
	return &recorder{answer: func(http.ResponseWriter) { panic(http.ErrAbortHandler) }}
}

// The client goes on to the next address only if the one before surely did
// nothing.
func TestClientFailsOver(t *testing.T) {
	notApplied := &tenure.UnavailableError{Reason: "no leader"}
	maybe := &tenure.UnavailableError{MaybeApplied: true, Reason: "leadership lost"}
	for _, c := range []struct {
		name  string
		first func() *recorder // nil: nothing listens
		read  bool
		next  bool // the second address is asked
		maybe bool // of the error, if it isn't
	}{
		{"nothing listens", nil, false, true, false},
		{"not applied", func() *recorder { return refusing(notApplied) }, false, true, false},
		{"maybe applied", func() *recorder { return refusing(maybe) }, false, false, true},
		{"cut off", breaking, false, false, true},
		{"cut off in a read", breaking, true, true, false},
		{"not a node", func() *recorder { return saying(404, "<html>") }, false, false, true},
		{"not a node, in a read", func() *recorder { return saying(404, "<html>") }, true, true, false},
		{"moved", func() *recorder { return saying(302, "{}") }, true, true, false},
		{"half an answer", func() *recorder { return saying(200, `{"record":{"key":`) }, false, false, true},
		{"half an answer to a read", func() *recorder { return saying(200, `{"record":{"key":`) }, true, false, false},
		{"a text", func() *recorder { return saying(200, `done`) }, false, false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := &network{}
				if c.first != nil {
					n.serve(t, "n1:1", c.first())
				}
				second := saying(200, `{"record":{"key":"k","epoch":4}}`)
				n.serve(t, "n2:1", second)
				client := n.client(t, "n1:1", "n2:1")
				var epoch uint64
				var err error
				if c.read {
					var lease Lease
					lease, err = client.Get(t.Context(), "k")
					epoch = lease.Record.Epoch
				} else {
					var g Grant
					g, err = client.Acquire(t.Context(), AcquireRequest{Key: "k", Owner: "r", RequestID: "a", TTLMillis: 1000})
					epoch = g.Record.Epoch
				}
				var u *tenure.UnavailableError
				switch {
				case c.next && (err != nil || epoch != 4 || second.asked != 1):
					t.Errorf("%d, %v; the second was asked %d times", epoch, err, second.asked)
				case !c.next && (!errors.As(err, &u) || u.MaybeApplied != c.maybe || second.asked != 0):
					t.Errorf("%v; the second was asked %d times", err, second.asked)
				}
			})
		})
	}
}

// The address that answered last is asked first.
func TestClientStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{}
		n.serve(t, "n2:1", NewHandler(Config{Backend: newFake()}))
		c := n.client(t, "n1:1", "n2:1", "n3:1")
		for _, want := range [][]string{{"n1:1", "n2:1"}, nil} { // then over the same connection
			if _, err := c.Status(t.Context()); err != nil {
				t.Fatal(err)
			}
			if got := n.dialled(); !slices.Equal(got, want) {
				t.Errorf("dialled %q, not %q", got, want)
			}
		}
	})
}

// The error tells what each address said.
func TestClientReachesNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{}
		n.serve(t, "n2:1", refusing(&tenure.UnavailableError{Reason: "no leader"}))
		_, err := n.client(t, "n1:1", "n2:1", "n3:1").Renew(t.Context(), RenewRequest{})
		const want = "unavailable (not applied): no leader; request to n3:1: connection refused; request to n1:1: connection refused"
		if err == nil || err.Error() != want || !errors.Is(err, errNobody) {
			t.Errorf("%v", err)
		}
	})
}

func TestClientHonoursContexts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{}
		hangs := NewHandler(Config{Backend: hung{newFake()}})
		n.serve(t, "n1:1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.Header.Del(TimeoutHeader) // as a node that is frozen
			hangs.ServeHTTP(w, r)
		}))
		c := n.client(t, "n1:1", "n2:1")
		for name, call := range map[string]func(context.Context) error{
			"renew": func(ctx context.Context) error {
				_, err := c.Renew(ctx, RenewRequest{Owner: "r", TTLMillis: 1000, Tenures: []Tenure{{"k", 1}}})
				return err
			},
			"get": func(ctx context.Context) error {
				_, err := c.Get(ctx, "k")
				return err
			},
		} {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			start := time.Now()
			err := call(ctx)
			cancel()
			var u *tenure.UnavailableError
			if !errors.As(err, &u) || u.MaybeApplied != (name == "renew") || !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != 5*time.Second {
				t.Errorf("%s: %v after %v", name, err, time.Since(start))
			}
		}
	})
}

func TestClientCountsResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{}
		n.serve(t, "n1:1", saying(200, `{"results":[]}`))
		_, err := n.client(t, "n1:1").Release(t.Context(), ReleaseRequest{Tenures: []Ending{{Key: "k"}}})
		var u *tenure.UnavailableError
		if !errors.As(err, &u) || !u.MaybeApplied {
			t.Errorf("%v", err)
		}
	})
}

func TestClientAddresses(t *testing.T) {
	for _, addrs := range [][]string{nil, {""}, {"h"}, {"h:"}, {"h:x"}, {"h:0"}, {"h:65536"}, {"h:-1"}, {"http://h:1"}, {"u@h:1"}, {"h/x:1"}, {"h:1", "::1:1"}, {"h:1", ""}} {
		c, err := NewClient(addrs...)
		var invalid *tenure.InvalidError
		if !errors.As(err, &invalid) || invalid.Field != "addr" || c != nil {
			t.Errorf("%q: %v", addrs, err)
		}
	}
	for _, addr := range []string{"h:1", "127.0.0.1:65535", "[::1]:7400", ":7400"} {
		if _, err := NewClient(addr); err != nil {
			t.Errorf("%q: %v", addr, err)
		}
	}
}

// A script is a node whose watches are written beforehand, one a connection:
// what it sends before it breaks off. After the last one it hangs.
type script struct {
	mu     sync.Mutex
	parts  []string
	resume []string // the Last-Event-ID of each connection
}

func (s *script) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/readyz" {
		return
	}
	s.mu.Lock()
	s.resume = append(s.resume, r.Header.Get("Last-Event-ID"))
	last := len(s.parts) == 0
	part := ""
	if !last {
		part, s.parts = s.parts[0], s.parts[1:]
	}
	s.mu.Unlock()
	w.Header().Set("Content-Type", "text/event-stream")
	fmt.Fprint(w, part)
	_ = http.NewResponseController(w).Flush()
	if last {
		<-r.Context().Done()
	}
	panic(http.ErrAbortHandler)
}

// sse is an event as a node writes it; last ones have an id.
func sse(kind string, index uint64, key string, last bool) string {
	id := ""
	if last {
		id = fmt.Sprintf("id: %d\n", index)
	}
	return fmt.Sprintf("event: %s\n%sdata: {\"event\":%q,\"index\":%d,\"record\":{\"key\":%q}}\n\n", kind, id, kind, index, key)
}

// collect watches until so many events came, and returns them.
func collect(ctx context.Context, c *Client, o tenure.WatchOptions, count int) (seen []string, err error) {
	enough := errors.New("enough")
	begun := 0
	err = c.Watch(ctx, o, func() { begun++ }, func(error) {}, func(e Event) error {
		s := fmt.Sprintf("%s %d", e.Event, e.Index)
		if e.Record != nil {
			s += " " + e.Record.Key
		}
		if seen = append(seen, s); len(seen) == count {
			return enough
		}
		return nil
	})
	if errors.Is(err, enough) {
		err = nil
	}
	if len(seen) > 0 && begun != 1 {
		err = errors.Join(err, fmt.Errorf("it was told %d times that the watch has begun", begun))
	}
	return seen, err
}

func TestClientWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, n := newFake(), &network{}
		n.serve(t, "n1:1", NewHandler(Config{Backend: f}))
		c := n.client(t, "n1:1")
		time.AfterFunc(time.Hour, func() {
			grantOf(f, "x")
			grantOf(f, "a/1 ü")
			grantOf(f, "a/2")
		})
		seen, err := collect(t.Context(), c, tenure.WatchOptions{Prefix: "a/"}, 2)
		if want := []string{"granted 2 a/1 ü", "granted 3 a/2"}; err != nil || !slices.Equal(seen, want) {
			t.Errorf("%q, %v", seen, err)
		}
		// The server's comments kept it alive for the hour.
		if dials := n.dialled(); len(dials) != 1 {
			t.Errorf("dialled %q", dials)
		}
		_, err = collect(t.Context(), c, tenure.WatchOptions{Key: "x", Prefix: "y"}, 1)
		if !errors.Is(err, tenure.ErrInvalid) {
			t.Errorf("%v", err)
		}
	})
}

// A watch that is cut off anywhere goes on without a hole and without a repeat.
func TestClientWatchResumes(t *testing.T) {
	entry := sse("forgotten", 7, "a", false) + sse("released", 7, "a", false) + sse("granted", 7, "b", true)
	for _, c := range []struct {
		name   string
		parts  []string
		want   []string
		resume []string
	}{
		{"before the first event", []string{"id: 5\n\n", sse("granted", 6, "a", true)},
			[]string{"granted 6 a"}, []string{"", "5"}},
		{"between entries", []string{"id: 5\n\n" + sse("granted", 6, "a", true), sse("granted", 9, "b", true)},
			[]string{"granted 6 a", "granted 9 b"}, []string{"", "6"}},
		{"within an entry, twice",
			[]string{"id: 5\n\n" + sse("forgotten", 7, "a", false), sse("forgotten", 7, "a", false) + sse("released", 7, "a", false), entry + sse("granted", 8, "c", true)},
			[]string{"forgotten 7 a", "released 7 a", "granted 7 b", "granted 8 c"}, []string{"", "5", "5"}},
		{"within an entry, earlier the second time",
			[]string{"id: 5\n\n" + sse("forgotten", 7, "a", false) + sse("released", 7, "a", false), sse("forgotten", 7, "a", false), entry},
			[]string{"forgotten 7 a", "released 7 a", "granted 7 b"}, []string{"", "5", "5"}},
		{"within an event", []string{"id: 5\n\n" + sse("granted", 6, "a", true)[:40], sse("granted", 6, "a", true)},
			[]string{"granted 6 a"}, []string{"", "5"}},
		{"within an entry, whose rest is missed",
			[]string{"id: 5\n\n" + sse("forgotten", 7, "a", false), "event: missed\nid: 7\ndata: {\"event\":\"missed\",\"index\":7}\n\n", sse("granted", 8, "c", true)},
			[]string{"forgotten 7 a", "missed 7", "granted 8 c"}, []string{"", "5", "7"}},
		{"an event that can't be read", []string{"id: 5\n\nid: 6\ndata: {\n\n", sse("granted", 6, "a", true)},
			[]string{"granted 6 a"}, []string{"", "5"}},
		{"comments and fields of a later version", []string{": hello\n\nid: 5\nretry: 10\n\n: alive\n\n" + sse("granted", 6, "a", true)},
			[]string{"granted 6 a"}, []string{""}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, s := &network{}, &script{parts: c.parts}
				n.serve(t, "n1:1", s)
				seen, err := collect(t.Context(), n.client(t, "n1:1"), tenure.WatchOptions{}, len(c.want))
				if err != nil || !slices.Equal(seen, c.want) {
					t.Errorf("saw %q, %v; want %q", seen, err, c.want)
				}
				if !slices.Equal(s.resume, c.resume) {
					t.Errorf("resumed after %q, not %q", s.resume, c.resume)
				}
			})
		})
	}
}

// A watch goes on at another node when its own is gone, or hangs.
func TestClientWatchFailsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{}
		first := &script{}
		stop := n.serve(t, "n1:1", first) // hangs
		n.serve(t, "n2:1", &script{parts: []string{sse("granted", 6, "a", true)}})
		c := n.client(t, "n1:1", "n2:1")
		time.AfterFunc(2*silence+time.Second, stop)
		start := time.Now()
		seen, err := collect(t.Context(), c, tenure.WatchOptions{}, 1)
		if want := []string{"granted 6 a"}; err != nil || !slices.Equal(seen, want) {
			t.Errorf("%q, %v", seen, err)
		}
		if took := time.Since(start); took < 2*silence || took > 2*silence+3*time.Second {
			t.Errorf("after %v", took)
		}
		// It took silence for a dead connection, and tried again, twice.
		if want := []string{"", "", ""}; !slices.Equal(first.resume, want) {
			t.Errorf("resumed after %q, not %q", first.resume, want)
		}
	})
}

func TestClientWatchEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{}
		c := n.client(t, "n1:1")
		// Nobody was ever there.
		start := time.Now()
		if _, err := collect(t.Context(), c, tenure.WatchOptions{}, 1); !errors.Is(err, tenure.ErrUnavailable) || time.Since(start) != 0 {
			t.Errorf("%v after %v", err, time.Since(start))
		}
		// Nobody is there any more.
		stop := n.serve(t, "n1:1", NewHandler(Config{Backend: newFake()}))
		time.AfterFunc(time.Second, stop)
		if _, err := collect(t.Context(), c, tenure.WatchOptions{}, 1); !errors.Is(err, tenure.ErrUnavailable) {
			t.Errorf("%v", err)
		}
		if took := time.Since(start) - time.Second; took < patience || took > patience+2*backOffMost {
			t.Errorf("gave up after %v", took)
		}
		// The caller has enough, while it watches and while it would reconnect.
		for _, after := range []time.Duration{time.Minute, 10*time.Minute + 10*time.Second} {
			stop := n.serve(t, "n1:1", NewHandler(Config{Backend: newFake()}))
			time.AfterFunc(10*time.Minute, stop)
			ctx, cancel := context.WithTimeout(t.Context(), after)
			start := time.Now()
			if _, err := collect(ctx, c, tenure.WatchOptions{}, 1); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != after {
				t.Errorf("%v after %v", err, time.Since(start))
			}
			cancel()
			stop()
		}
	})
}
