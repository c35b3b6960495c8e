package apptest

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/app"
	"example.com/tenure/client"
	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
	"example.com/tenure/service"
)

// A site is a store and a cluster in real time. Its first replica is the only voter.
type site struct {
	t      *testing.T
	dir    string
	peer   string
	routes func(*app.App) http.Handler
	around atomic.Pointer[func(method string, call func() error) error] // sees the tenants' backend calls
}

func newSite(t *testing.T) *site {
	t.Parallel()
	noRoutes := func(*app.App) http.Handler { return http.NotFoundHandler() }
	return &site{t: t, dir: t.TempDir(), peer: freeport.For(t), routes: noRoutes}
}

// backend passes the calls for tenant a through s.around.
type backend struct {
	durable.Backend
	s *site
}

func (b backend) of(id string) durable.Backend {
	if around := b.s.around.Load(); around != nil && id == scenario.ID("a") {
		return scenario.Intercepted{Backend: b.Backend, Around: *around}
	}
	return b.Backend
}

func (b backend) Head(ctx context.Context, id string) ([]byte, string, error) {
	return b.of(id).Head(ctx, id)
}

func (b backend) Put(ctx context.Context, id, name string, data []byte) error {
	return b.of(id).Put(ctx, id, name, data)
}

func (s *site) intercept(around func(method string, call func() error) error) {
	s.around.Store(&around)
}

// run starts a replica that has the declarations of declare, and returns its admin address.
func (s *site) run(id string, declare func(*app.App)) (r *rig, admin string) {
	r = &rig{T: s.t, App: app.New("f", driver, itemTable), store: s.dir}
	declare(r.App)
	options := &service.Options{
		ID: id, HTTP: "127.0.0.1:0", Admin: freeport.For(s.t), Peers: []node.Peer{{ID: "r1", Addr: s.peer}},
		Data: s.t.TempDir(), Store: "test://store", Logger: hclog.NewNullLogger(), TTL: 30 * time.Second,
		Schemes: durable.Schemes{"test": func(context.Context, string) (durable.Backend, func() error, error) {
			return backend{durable.Dir(s.dir), s}, func() error { return nil }, nil
		}},
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { r.want("the result of Run", r.App.Run(ctx, options, s.routes(r.App)), nil) })
	s.t.Cleanup(func() { cancel(); running.Wait() })
	r.eventually("the start", func() bool { return r.Delete(ctx, "absent") == nil })
	return r, options.Admin
}

func (r *rig) eventually(what string, done func() bool) {
	for began := time.Now(); !done(); time.Sleep(20 * time.Millisecond) {
		r.Helper()
		if time.Since(began) > time.Minute {
			r.Fatalf("waited a minute for %s", what)
		}
	}
}

func (s *site) cluster() *client.Client {
	c, err := client.Dial(client.Config{Addrs: []string{s.peer}})
	scenario.Must(s.t, err)
	s.t.Cleanup(func() { c.Close() })
	return c
}

func TestRetention(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*testing.T, *durable.Store)
		want    time.Duration
	}{
		"new": {func(*testing.T, *durable.Store) {}, 7 * 24 * time.Hour},
		"turned off": {func(t *testing.T, s *durable.Store) {
			scenario.Must(t, s.SetRetention(t.Context(), nil, "", durable.RetentionOff))
		}, durable.RetentionOff},
		"with tenants": {func(t *testing.T, s *durable.Store) {
			files, err := sqlitedb.New(s, sqlitedb.Config{Dir: t.TempDir()})
			scenario.Must(t, err)
			_, err = files.Open(t.Context(), "old", scenario.Lease(t, 1), sqlitedb.Options{Create: true})
			scenario.Must(t, cmp.Or(err, files.Close()))
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			store := durable.New(durable.Dir(s.dir))
			c.prepare(t, store)
			r, _ := s.run("r1", func(*app.App) {})
			id, err := store.Identity(t.Context())
			r.ok(err)
			r.want("retention", id.Retention, c.want)
		})
	}
}

func TestMiddlewareSeesWhichRequestWasForwarded(t *testing.T) {
	s := newSite(t)
	var seen journal
	s.routes = func(a *app.App) http.Handler {
		next := a.Handle(func(*http.Request) string { return "a" }, func(http.ResponseWriter, *http.Request, *app.Tenant) error { return nil })
		return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			seen.add("%t", a.Forwarded(req))
			next.ServeHTTP(w, req)
		})
	}
	owner, _ := s.run("r1", func(*app.App) {})
	owner.ok(owner.Create(t.Context(), "a"))
	owner.ok(owner.write(exec(insert)))
	entry, _ := s.run("r2", func(*app.App) {})
	for _, r := range []*rig{owner, entry} {
		w := httptest.NewRecorder()
		s.routes(r.App).ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
		r.want("status", w.Code, http.StatusOK)
	}
	entry.want("forwarded, at the owner and then on both replicas", &seen, "false false true")
}

func TestBackendCallsPerRequest(t *testing.T) {
	s := newSite(t)
	r, _ := s.run("r1", func(*app.App) {})
	r.ok(r.Create(r.Context(), "a"))
	for steps, want := range map[string]string{"": "Head", "rrr": "Head", "w": "Put Head", "rwr": "Put Head"} {
		// The store's timer can ship a commit first, and the request then needs a check of its own.
		var got string
		for try := 0; try < 10 && got != want; try++ {
			var calls journal
			s.intercept(func(method string, call func() error) error { calls.add("%s", method); return call() })
			r.want("status", r.request("a", func(ctx context.Context, t *app.Tenant) (err error) {
				for _, step := range steps {
					if step == 'r' {
						err = cmp.Or(err, t.Read(ctx, scan(countRows, new(string))))
					} else {
						err = cmp.Or(err, t.Write(ctx, exec(insert)))
					}
				}
				return err
			}), 200)
			got = calls.String()
		}
		r.want(fmt.Sprintf("calls for the steps %q", steps), got, want)
	}
}

func TestUnknownNameTakesNoLease(t *testing.T) {
	s := newSite(t)
	r, _ := s.run("r1", func(*app.App) {})
	cluster := s.cluster()
	var leases journal
	s.intercept(func(_ string, call func() error) error {
		page, err := cluster.List(r.Context(), tenure.Listing{Prefix: "f/t/"})
		leases.add("%d %v", len(page.Views), err)
		return call()
	})
	r.want("status", r.request("a", nothing), 404)
	r.want("leases at each backend call", &leases, "0 <nil>")
}

func TestNothingIsRevealedBeforeItIsDurable(t *testing.T) {
	s := newSite(t)
	r, _ := s.run("r1", func(*app.App) {})
	r.ok(r.Create(r.Context(), "a"))
	held, release := make(chan struct{}), make(chan struct{})
	hold := sync.OnceFunc(func() { close(held); <-release })
	s.intercept(func(_ string, call func() error) error { hold(); return call() })
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.want("error", r.write(exec(insert)), nil) })
	<-held
	r.request("a", func(ctx context.Context, t *app.Tenant) error {
		var rows string
		r.wantError(t.Read(ctx, func(tx *sql.Tx) error {
			time.AfterFunc(100*time.Millisecond, func() { close(release) })
			return cmp.Or(scan(countRows, &rows)(tx), errors.New("an error reveals state too"))
		}), "reveals")
		r.want("rows seen and stored", rows+r.stored(countRows), "11")
		return nil
	})
}

func TestFailedSyncFailsTheRequest(t *testing.T) {
	s := newSite(t)
	var job *app.Job[int]
	r, _ := s.run("r1", func(a *app.App) {
		job = app.NewJob(a, "j", time.Minute, func(context.Context, *app.Tenant, int) error { return nil })
	})
	r.ok(r.Create(r.Context(), "a"))
	s.intercept(func(string, func() error) error { return errors.New("the store is down") })
	r.want("status of a handler that ignores the error", r.request("a", func(ctx context.Context, t *app.Tenant) error {
		err := t.Write(ctx, func(tx *sql.Tx) error { return job.Schedule(tx, "", time.Now().Add(time.Hour), 0) })
		r.want("unavailable", errors.Is(err, tenure.ErrUnavailable), true)
		return nil
	}), 503)
	s.around.Store(nil)
	r.eventually("a write after the outage", func() bool { return r.write(exec(insert)) == nil })
}

func TestTwoReplicas(t *testing.T) {
	s := newSite(t)
	var broken atomic.Bool
	broken.Store(true)
	replicas, admins := map[string]*rig{}, map[string]string{}
	var where func(context.Context, string, bool) (string, error)
	for _, id := range []string{"r1", "r2"} {
		replicas[id], admins[id] = s.run(id, func(a *app.App) {
			mail := app.NewJob(a, "mail", time.Minute, func(context.Context, *app.Tenant, int) error {
				if broken.Load() {
					return errors.New("no mail server")
				}
				return nil
			})
			where = app.Method(a, "where", func(ctx context.Context, t *app.Tenant, send bool) (_ string, err error) {
				if send {
					err = t.Write(ctx, func(tx *sql.Tx) error { return mail.Schedule(tx, "k", time.Now(), 0) })
				}
				return id, err
			})
		})
	}
	r, tenantOn := replicas["r1"], map[string]string{}
	for i := 0; len(tenantOn) < 2; i++ {
		name := fmt.Sprint("t", i)
		r.ok(r.Create(r.Context(), name))
		id, err := where(r.Context(), name, false)
		r.ok(err)
		tenantOn[id] = name
	}

	_, err := where(r.Context(), tenantOn["r1"], true)
	r.ok(err)
	cluster := s.cluster()
	jobProblem := func() string {
		status, err := fleet.ReadStatus(r.Context(), cluster, "f")
		r.ok(err)
		for _, p := range status.Problems {
			if p.Kind == "job" {
				return p.Tenant + " " + p.Cause
			}
		}
		return ""
	}
	r.eventually("the problem", func() bool { return jobProblem() != "" })
	r.wantError(errors.New(jobProblem()), tenantOn["r1"]+" job mail 'k', attempt")
	response, err := http.Get("http://" + admins["r1"] + "/metrics")
	r.ok(err)
	defer response.Body.Close()
	metrics, err := io.ReadAll(response.Body)
	r.ok(err)
	_, failures, _ := strings.Cut(string(metrics), "\ntenure_fleet_job_failures_total")
	failures, _, _ = strings.Cut(failures, "\n")
	r.want("failures are counted", failures != "" && !strings.HasSuffix(failures, " 0"), true)
	broken.Store(false)
	r.eventually("the recovery", func() bool { return jobProblem() == "" })

	r.ok(r.Delete(r.Context(), tenantOn["r2"]))
	_, err = where(r.Context(), tenantOn["r2"], false)
	r.want("deleted", errors.Is(err, fleet.ErrNoTenant), true)
}

// A crash right after a commit must not leave a job that nothing wakes. A commit that
// fails shows the order.
func TestWakeIsRecordedBeforeTheCommit(t *testing.T) {
	s := newSite(t)
	var job *app.Job[int]
	r, _ := s.run("r1", func(a *app.App) {
		job = app.NewJob(a, "j", time.Minute, func(context.Context, *app.Tenant, int) error { return nil })
	})
	r.ok(r.Create(r.Context(), "a"))
	r.ok(r.write(exec(`CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p DEFERRABLE INITIALLY DEFERRED)`)))
	r.wantError(r.write(func(tx *sql.Tx) error {
		return errors.Join(job.Schedule(tx, "", time.Now().Add(time.Hour), 0), exec(`INSERT INTO c VALUES (1)`)(tx))
	}), "FOREIGN KEY")
	page, err := s.cluster().List(r.Context(), tenure.Listing{Prefix: "f/alarm/"})
	r.ok(err)
	r.want("hints", len(page.Views), 1)
	r.want("jobs", r.stored(countJobs), 0)
}
