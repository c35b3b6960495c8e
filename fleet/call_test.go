package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// A callFleet is a fleet in virtual time whose replicas connect through pipes.
type callFleet struct {
	t         *testing.T
	store     *holdertest.Store
	listeners sync.Map // of *pipeListener, by address
	opens     atomic.Int32
	closes    atomic.Int32
}

// A callReplica's tenants are the text "TENANT at REPLICA".
type callReplica struct {
	*fleet.Fleet[string]
	name   string
	server *http.Server
	public atomic.Int32 // requests that reached the public routes
}

type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }
func (l *pipeListener) Close() error   { l.once.Do(func() { close(l.closed) }); return nil }
func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (c *callFleet) dial(_ context.Context, _, addr string) (net.Conn, error) {
	found, _ := c.listeners.Load(addr)
	l := found.(*pipeListener)
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		return client, nil
	case <-l.closed:
		return nil, errors.New("connection refused")
	}
}

func callTest(t *testing.T, test func(*testing.T, *callFleet)) {
	virtual(t, func(t *testing.T) { test(t, &callFleet{t: t, store: holdertest.NewStore(tenure.MonotonicClock())}) })
}

// join starts a replica whose public routes take the tenant from a header, on any path.
func (c *callFleet) join(name string, servesCalls bool, changes ...func(*fleet.Config[string])) *callReplica {
	l := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	c.listeners.Store(name+":80", l)
	cfg := fleet.Config[string]{
		Name: "f", Cluster: c.store, Replica: name, Addr: name + ":80", Clock: tenure.MonotonicClock(),
		Transport: &http.Transport{DialContext: c.dial}, Tenants: fleet.OnDemand(fleet.Demand{}),
		Open: func(_ context.Context, tenant string, _ *holder.Lease) (string, error) {
			if strings.HasPrefix(tenant, "unknown") {
				return "", fleet.ErrNoTenant
			}
			c.opens.Add(1)
			return tenant + " at " + name, nil
		},
		Close: func(string) error { c.closes.Add(1); return nil },
	}
	for _, change := range changes {
		change(&cfg)
	}
	f, err := fleet.Join(c.t.Context(), cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	r := &callReplica{Fleet: f, name: name}
	handler := f.Handle(func(req *http.Request) string { return req.Header.Get("Tenant") }, func(w http.ResponseWriter, _ *http.Request, _ string) error {
		r.public.Add(1)
		_, err := io.WriteString(w, "public")
		return err
	})
	if servesCalls {
		handler = f.Calls(handler)
	}
	r.server = &http.Server{Handler: handler}
	go r.server.Serve(f.Listener(l))
	c.t.Cleanup(func() {
		r.server.Close()
		f.Close()
		time.Sleep(2 * time.Second) // a connection delays its write error
	})
	time.Sleep(time.Second)
	return r
}

// wake opens a tenant whose name starts with prefix on r.
func (r *callReplica) wake(t *testing.T, prefix string) string {
	t.Helper()
	for i := range 100 {
		name := fmt.Sprint(prefix, i)
		if r.Do(t.Context(), name, func(context.Context, string) error { return nil }) == nil {
			synctest.Wait()
			return name
		}
	}
	t.Fatalf("no tenant opens on %s", r.name)
	return ""
}

type callFunc[In, Out any] = func(context.Context, string, In) (Out, error)

// registerAll returns each replica's function for the method.
func registerAll[In, Out any](name string, serve func(context.Context, string, In) (Out, error), replicas ...*callReplica) (calls []callFunc[In, Out]) {
	for _, r := range replicas {
		calls = append(calls, fleet.Register(r.Fleet, name, serve))
	}
	return calls
}

func wantCallError(t *testing.T, err error, outcome fleet.Outcome, kind error, text string) {
	t.Helper()
	var failure *fleet.CallError
	if !errors.As(err, &failure) || failure.Outcome != outcome || kind != nil && !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v; want outcome %d, %v and the text %q", err, outcome, kind, text)
	}
}

func TestCallIsTheSameOnEveryReplica(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		type message struct {
			Text   string
			hidden int
		}
		a, b := c.join("a", true), c.join("b", true)
		gateway := c.join("", true, func(cfg *fleet.Config[string]) { cfg.Open = nil })
		ownError, runs := errors.New("insufficient funds"), 0
		calls := registerAll("do it?&=", func(ctx context.Context, book string, in message) (message, error) {
			runs++
			switch in.Text {
			case "fail":
				return message{}, ownError
			case "nested refusal":
				return message{}, &tenure.UnavailableError{Reason: "of another call"}
			case "nested elsewhere":
				return message{}, &fleet.ElsewhereError{Tenant: "other"}
			case "nested unknown":
				return message{}, fleet.ErrNoTenant
			case "broken":
				return message{}, fleet.ErrBroken
			case "large":
				return message{Text: strings.Repeat("x", fleet.MaxCallBytes)}, nil
			case "wait":
				if deadline, _ := ctx.Deadline(); time.Until(deadline) != time.Second {
					t.Errorf("the method has %v left", time.Until(deadline))
				}
				<-ctx.Done()
				return message{}, context.DeadlineExceeded
			case "":
				return message{Text: fmt.Sprint(book, in.hidden), hidden: 1}, nil
			}
			return in, nil
		}, a, b, gateway)
		name := a.wake(t, "ann &/%?")
		for _, call := range calls {
			if out, err := call(t.Context(), name, message{hidden: 7}); err != nil || out != (message{Text: name + " at a0"}) {
				t.Errorf("got %+v, %v", out, err)
			}
			largest := message{Text: strings.Repeat("x", fleet.MaxCallBytes-len(`{"Text":""}`))}
			if out, err := call(t.Context(), name, largest); err != nil || out != largest {
				t.Errorf("at the size limit: %v", err)
			}
			for _, test := range []struct {
				tenant, text string
				outcome      fleet.Outcome
				kind         error
				want         string
			}{
				{name, "fail", fleet.Done, nil, "insufficient funds"},
				{name, "nested refusal", fleet.Unknown, tenure.ErrUnavailable, "may have been executed"},
				{name, "nested elsewhere", fleet.Done, nil, "other"},
				{name, "nested unknown", fleet.Done, fleet.ErrNoTenant, ""},
				{name, "broken", fleet.Unknown, tenure.ErrUnavailable, ""},
				{name, "large", fleet.Done, tenure.ErrInvalid, "at most 1048576 bytes"},
				{name, "wait", fleet.Unknown, context.DeadlineExceeded, ""},
				{name, largest.Text + "x", fleet.NotExecuted, tenure.ErrInvalid, "argument of 1048577 bytes"},
				{"unknown1", "", fleet.NotExecuted, fleet.ErrNoTenant, ""},
				{"unknown2", "", fleet.NotExecuted, fleet.ErrNoTenant, ""},
				{"", "", fleet.NotExecuted, fleet.ErrNoTenant, ""},
			} {
				before := runs
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				_, err := call(ctx, test.tenant, message{Text: test.text})
				cancel()
				synctest.Wait()
				wantCallError(t, err, test.outcome, test.kind, test.want)
				if ran := runs - before; ran > 1 || (ran == 0) != (test.outcome == fleet.NotExecuted) {
					t.Errorf("%.20s: the method ran %d times", test.text, ran)
				}
				if errors.Is(err, ownError) || errors.Is(err, fleet.ErrBroken) || errors.As(err, new(*tenure.UnavailableError)) {
					t.Errorf("%.20s: the error exposes its cause", test.text)
				}
			}
		}
	})
}

func TestCallDuringARollout(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		a, b, old := c.join("a", true), c.join("b", true), c.join("old", false)
		mustNotRun := func(context.Context, string, int) (int, error) { t.Error("the method ran"); return 0, nil }
		added, changed := registerAll("added", mustNotRun, a)[0], registerAll("changed", mustNotRun, a)[0]
		fleet.Register(b.Fleet, "changed", func(ctx context.Context, book, _ string) (int, error) { return mustNotRun(ctx, book, 0) })

		_, err := added(t.Context(), b.wake(t, "b"), 1)
		wantCallError(t, err, fleet.NotExecuted, errors.ErrUnsupported, "replica b has no such method")
		_, err = changed(t.Context(), b.wake(t, "b"), 1)
		wantCallError(t, err, fleet.NotExecuted, tenure.ErrInvalid, "decodable by replica b")
		_, err = added(t.Context(), old.wake(t, "old"), 1)
		wantCallError(t, err, fleet.NotExecuted, tenure.ErrUnavailable, "serves no typed calls")
		if old.public.Load() != 0 {
			t.Error("a call reached the public routes")
		}
	})
}

func TestNoPublicRequestMakesACall(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		a, b := c.join("a", true), c.join("b", true)
		registerAll("m", func(context.Context, string, int) (int, error) { t.Error("the method ran"); return 0, nil }, a, b)
		name := a.wake(t, "t")
		client := &http.Client{Transport: &http.Transport{DialContext: c.dial, DisableKeepAlives: true}}
		for _, host := range []string{"a", "b"} { // b forwards it on a verified connection
			for _, connection := range []string{"", "Tenure-Fleet-Passed-By, Tenure-Fleet-Envelope"} {
				req, _ := http.NewRequest("POST", "http://"+host+fleet.CallPath+"?method=m&tenant="+name, strings.NewReader("1"))
				req.Header = http.Header{"Tenant": {name}, "Connection": {connection}}
				response, err := client.Do(req)
				if err != nil {
					t.Fatal(err)
				}
				body, _ := io.ReadAll(response.Body)
				response.Body.Close()
				if string(body) != "public" {
					t.Errorf("through %s: %s", host, body)
				}
			}
		}
	})
}

func TestCallRunsAtMostOnce(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		a, b := c.join("a", true), c.join("b", true)
		var runs atomic.Int32
		call := registerAll("m", func(_ context.Context, _ string, crash bool) (int32, error) {
			if crash {
				a.server.Close()
			}
			return runs.Add(1), nil
		}, a, b)[1]
		name := a.wake(t, "t")
		if _, err := call(t.Context(), name, false); err != nil { // the next call reuses the connection
			t.Fatal(err)
		}
		_, err := call(t.Context(), name, true)
		wantCallError(t, err, fleet.Unknown, tenure.ErrUnavailable, "")
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err = call(ctx, name, false)
		wantCallError(t, err, fleet.NotExecuted, tenure.ErrUnavailable, "connection refused")
		if runs.Load() != 2 {
			t.Errorf("the method ran %d times", runs.Load())
		}
	})
}

func TestCallsFollowADrain(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		a, b := c.join("a", true), c.join("b", true)
		var runs, acks atomic.Int32
		calls := registerAll("m", func(_ context.Context, book string, _ struct{}) (string, error) {
			runs.Add(1)
			time.Sleep(3 * time.Millisecond)
			return book, nil
		}, a, b)
		name := a.wake(t, "t")
		var callers sync.WaitGroup
		for i := range 8 {
			callers.Go(func() {
				for book := ""; book != name+" at b"; acks.Add(1) {
					var err error
					if book, err = calls[i%2](t.Context(), name, struct{}{}); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		time.Sleep(10 * time.Millisecond)
		if err := a.Drain(t.Context()); err != nil {
			t.Error(err)
		}
		callers.Wait()
		if runs.Load() != acks.Load() {
			t.Errorf("%d runs for %d results", runs.Load(), acks.Load())
		}
	})
}

func TestRegisterRefusesATakenName(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		a := c.join("a", true)
		defer func() {
			if text := fmt.Sprint(recover()); !strings.Contains(text, `"m"`) {
				t.Errorf("recovered %s", text)
			}
		}()
		registerAll("m", func(context.Context, string, int) (int, error) { return 0, nil }, a, a)
	})
}

func TestBackgroundCallsCloseWhatTheyWake(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		limit := func(cfg *fleet.Config[string]) { cfg.Tenants = fleet.OnDemand(fleet.Demand{MaxOpen: 3}) }
		a, b := c.join("a", true, limit), c.join("b", true, limit)
		call := registerAll("m", func(context.Context, string, int) (int, error) { return 0, nil }, a, b)[0]
		active := []string{a.wake(t, "a"), b.wake(t, "b")}
		time.Sleep(2 * time.Second)
		for i := range 50 {
			if _, err := call(fleet.Background(t.Context()), fmt.Sprint("t", i), 0); err != nil {
				t.Error(err)
			}
		}
		time.Sleep(2 * time.Second)
		for _, name := range active {
			if _, ok := a.Owner(name); !ok {
				t.Errorf("%s was evicted", name)
			}
		}
		if c.opens.Load() != 52 || c.closes.Load() != 50 {
			t.Errorf("%d opens and %d closes", c.opens.Load(), c.closes.Load())
		}
	})
}

// Each replica's only slot is taken by a call that waits for the other replica.
func TestNestedCallsTakeNoPlace(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		limit := func(cfg *fleet.Config[string]) { cfg.MaxRunning = 1 }
		replicas := []*callReplica{c.join("a", true, limit), c.join("b", true, limit)}
		names := []string{replicas[0].wake(t, "a"), replicas[1].wake(t, "b")}
		inner := registerAll("inner", func(_ context.Context, book string, _ int) (string, error) { return book, nil }, replicas...)
		outer := registerAll("outer", func(ctx context.Context, _ string, i int) (string, error) {
			time.Sleep(time.Millisecond)
			return inner[i](ctx, names[1-i], 0)
		}, replicas...)
		var callers sync.WaitGroup
		for i := range replicas {
			callers.Go(func() {
				start := time.Now()
				if _, err := outer[i](t.Context(), names[i], i); err != nil || time.Since(start) != time.Millisecond {
					t.Errorf("after %v: %v", time.Since(start), err)
				}
			})
		}
		callers.Wait()
	})
}
