package service_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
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
	"example.com/tenure/internal/freeport"
	"example.com/tenure/service"
)

// This file has the code that docs/guides/service.md and background.md add to the program of
// inbox_test.go.

const version = "1.0"

// serve replaces http.ListenAndServe.
func (s *server) serve(ctx context.Context, options *service.Options) error {
	replica, err := service.Start(ctx, "inbox", options)
	if err != nil {
		return err
	}
	defer replica.Close()
	users, err := service.Join(ctx, replica, s.config())
	if err != nil {
		return err
	}
	go s.expireLoop(ctx, users)
	return replica.Serve(ctx, front(users, s.router()))
}

func (s *server) config() fleet.Config[string] {
	return fleet.Config[string]{
		Version: version,
		Tenants: fleet.OnDemand(fleet.Demand{}),
		Open:    func(_ context.Context, user string, _ *holder.Lease) (string, error) { return user, nil },
		Close:   s.evict, // another replica may change the user next
	}
}

func front(users *fleet.Fleet[string], router http.Handler) http.Handler {
	owned := users.Handle(fleet.PathValue("user"), func(w http.ResponseWriter, r *http.Request, _ string) error {
		router.ServeHTTP(w, r)
		return nil
	})
	mux := http.NewServeMux()
	mux.Handle("/users/{user}", owned)
	mux.Handle("/users/{user}/", owned)
	mux.Handle("/", router) // routes without a tenant run on any replica
	return mux
}

func (s *server) expireLoop(ctx context.Context, users *fleet.Fleet[string]) {
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		for _, user := range s.cachedUsers() {
			err := users.Do(fleet.Background(ctx), user, func(context.Context, string) error {
				s.expire(user)
				return nil
			})
			if err != nil && !errors.As(err, new(*fleet.ElsewhereError)) { // the owner's loop does the work
				slog.Warn("cannot expire messages", "user", user, "error", err)
			}
		}
	}
}

// serveWhole is serve for a program whose requests span users.
func (s *server) serveWhole(ctx context.Context, options *service.Options) error {
	replica, err := service.Start(ctx, "inbox", options)
	if err != nil {
		return err
	}
	defer replica.Close()
	whole, err := service.Join(ctx, replica, fleet.Config[http.Handler]{
		Version: version,
		Tenants: fleet.Fixed("all"),
		Open:    func(context.Context, string, *holder.Lease) (http.Handler, error) { return s.router(), nil },
		Close:   func(http.Handler) error { return s.evictAll() },
	})
	if err != nil {
		return err
	}
	all := func(*http.Request) string { return "all" }
	return replica.Serve(ctx, whole.Handle(all, func(w http.ResponseWriter, r *http.Request, router http.Handler) error {
		router.ServeHTTP(w, r)
		return nil
	}))
}

// adminRoutes reaches a user from a route that runs on any replica.
func (s *server) adminRoutes(users *fleet.Fleet[string]) *http.ServeMux {
	expire := fleet.Register(users, "expire", func(_ context.Context, user string, _ struct{}) (struct{}, error) {
		s.expire(user)
		return struct{}{}, nil
	})
	mux := http.NewServeMux()
	mux.HandleFunc("POST /admin/expire/{user}", func(w http.ResponseWriter, r *http.Request) {
		if _, err := expire(r.Context(), r.PathValue("user"), struct{}{}); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	return mux
}

// runOnLeader runs a job on one replica at a time, and retries it after an error.
func runOnLeader(replica *service.Replica, key string, job func(context.Context) error) {
	replica.Go(func(ctx context.Context) error {
		for {
			err := replica.Locks().Campaign(ctx, key, job)
			if ctx.Err() != nil {
				return nil
			}
			slog.Warn("the job has stopped; retrying", "error", err)
			time.Sleep(time.Second)
		}
	})
}

func TestHandlerWithoutACluster(t *testing.T) {
	s := newServer(&database{rows: map[string][]string{"ann": {"hello"}}})
	cfg := s.config()
	cfg.Name, cfg.Replica, cfg.Cluster = "inbox", "r1", holdertest.NewStore(tenure.MonotonicClock())
	users, err := fleet.Join(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer users.Close()
	response := httptest.NewRecorder()
	front(users, s.router()).ServeHTTP(response, httptest.NewRequest("GET", "/users/ann", nil))
	if response.Body.String() != "hello" {
		t.Errorf("got %d %s", response.Code, response.Body)
	}
}

func TestBackgroundLoopLetsTenantsSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &database{rows: map[string][]string{}}
		s := newServer(db)
		cfg := s.config()
		cfg.Name, cfg.Replica = "inbox", "r1"
		cfg.Clock = tenure.MonotonicClock()
		cfg.Cluster = holdertest.NewStore(cfg.Clock)
		users, err := fleet.Join(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer users.Close()
		front(users, s.router()).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/users/ann/spam", nil))
		loopFor := func(d time.Duration) {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			s.expireLoop(ctx, users)
		}

		loopFor(time.Minute)
		if awake, stored := s.cachedUsers(), db.load("ann"); len(awake) != 1 || len(stored) != 0 {
			t.Errorf("a minute after the request, %q are awake and %q are stored; want ann, without the spam", awake, stored)
		}
		loopFor(6 * time.Minute)
		if awake := s.cachedUsers(); len(awake) != 0 {
			t.Errorf("seven minutes after the last request, %q are still awake", awake)
		}
	})
}

// A deployment runs replicas with seats in the test's process.
type deployment struct {
	*testing.T
	seed, store string
	started     int
}

func newDeployment(t *testing.T) *deployment {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	t.Parallel()
	return &deployment{T: t, seed: freeport.For(t), store: t.TempDir()}
}

// start returns the URL of a new replica, once that is ready.
func (d *deployment) start(serve func(context.Context, *service.Options) error) (url string, stop func()) {
	options := &service.Options{
		Seeds: []string{d.seed}, NodeListen: freeport.For(d), HTTP: freeport.For(d), Admin: freeport.For(d),
		AutoRecover: true, Store: d.store, Data: d.TempDir(), Logger: hclog.NewNullLogger(),
	}
	if d.started++; d.started == 1 {
		options.NodeListen = d.seed
	}
	ctx, cancel := context.WithCancel(context.Background())
	exited := make(chan error, 1)
	go func() { exited <- serve(ctx, options) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-exited; err != nil {
			d.Error(err)
		}
	})
	d.Cleanup(stop)
	d.await("readiness", func() bool { return fetch("GET", "http://"+options.Admin+"/readyz") == "ready\n" })
	return "http://" + options.HTTP, stop
}

func (d *deployment) await(what string, done func() bool) {
	d.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			d.Fatal("timed out waiting for", what)
		}
	}
}

// fetch returns a response's body, or the error.
func fetch(method, url string) string {
	request, _ := http.NewRequest(method, url, nil)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return string(body)
}

func TestExistingRouterOnTwoReplicas(t *testing.T) {
	for name, serve := range map[string]func(*server, context.Context, *service.Options) error{"users": (*server).serve, "whole": (*server).serveWhole} {
		t.Run(name, func(t *testing.T) {
			d, db := newDeployment(t), &database{rows: map[string][]string{}}
			run := func(ctx context.Context, o *service.Options) error { return serve(newServer(db), ctx, o) }
			first, stopFirst := d.start(run)
			second, _ := d.start(run)
			for i, url := range []string{first, second, first, second} {
				if got := fetch("POST", url+"/users/ann/m"); got != strconv.Itoa(i+1) {
					t.Errorf("message %d got %q", i+1, got)
				}
			}
			if name == "users" {
				fetch("POST", second+"/users/ann/spam")
				d.await("the loop", func() bool { return len(db.load("ann")) == 4 })
			}
			stopFirst()
			if got := fetch("GET", second+"/users/ann") + " " + fetch("GET", second+"/version"); got != "m,m,m,m 1.0" {
				t.Errorf("after a shutdown: %q", got)
			}
		})
	}
}

func TestAdminRouteCallsTheOwner(t *testing.T) {
	d, db := newDeployment(t), &database{rows: map[string][]string{"ann": {"hello"}}}
	run := func(ctx context.Context, options *service.Options) error {
		replica, err := service.Start(ctx, "inbox", options)
		if err != nil {
			return err
		}
		defer replica.Close()
		s := newServer(db)
		users, err := service.Join(ctx, replica, s.config())
		if err != nil {
			return err
		}
		mux := s.adminRoutes(users)
		mux.Handle("/", front(users, s.router()))
		return replica.Serve(ctx, mux)
	}
	first, _ := d.start(run)
	second, _ := d.start(run)
	for _, url := range []string{first, second} {
		if got := fetch("POST", url+"/users/ann/spam"); got != "2" {
			t.Fatalf("adding spam: %q", got)
		}
		if got := fetch("POST", url+"/admin/expire/ann") + fetch("GET", url+"/users/ann"); got != "hello" {
			t.Errorf("after a call through %s: %q", url, got)
		}
	}
}

func TestJobIsRetriedAndNeverOverlaps(t *testing.T) {
	d := newDeployment(t)
	var starts, running atomic.Int32
	run := func(ctx context.Context, options *service.Options) error {
		replica, err := service.Start(ctx, "inbox", options)
		if err != nil {
			return err
		}
		defer replica.Close()
		if _, err := service.Join(ctx, replica, newServer(nil).config()); err != nil {
			return err
		}
		runOnLeader(replica, "inbox-digest", func(leading context.Context) error {
			if starts.Add(1) == 1 {
				return errors.New("the first run fails")
			}
			if running.Add(1) > 1 {
				t.Error("two replicas run the job")
			}
			defer running.Add(-1)
			<-leading.Done()
			time.Sleep(time.Second) // the rest of its batch
			return nil
		})
		return replica.Serve(ctx, http.NotFoundHandler())
	}
	_, stopFirst := d.start(run)
	d.await("the retry", func() bool { return starts.Load() == 2 })
	d.start(run)
	stopFirst()
	d.await("the next leader", func() bool { return starts.Load() == 3 })
}
