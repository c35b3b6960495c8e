package service

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/member"
	"example.com/tenure/lock"
	"example.com/tenure/metrics"
	"example.com/tenure/node"
)

// join starts a replica. Only r1 votes.
func (s *site) join(id string, timeout time.Duration) (*Replica, *fleet.Fleet[string]) {
	r, err := Start(s.Context(), "jobs", &Options{
		ID: id, Peers: s.peers, HTTP: freeport.For(s), Data: filepath.Join(s.dir, id), NoStore: true,
		TTL: time.Minute, ShutdownTimeout: timeout, Logger: hclog.NewNullLogger(),
	})
	s.must(err)
	s.Cleanup(func() { r.Close() })
	f, err := Join(s.Context(), r, fleet.Config[string]{Tenants: fleet.OnDemand(fleet.Demand{}), Open: openName})
	s.must(err)
	return r, f
}

func TestFailedTaskStopsTheReplica(t *testing.T) {
	r, _ := newSite(t, 1).join("r1", 0)
	failure := errors.New("the job has failed")
	r.Go(func(context.Context) error { return nil })
	r.Go(func(context.Context) error { return failure })
	if err := r.Serve(t.Context(), http.NotFoundHandler()); !errors.Is(err, failure) {
		t.Errorf("Serve returned %v", err)
	}
}

func TestLocksAreReleasedOnlyAfterTheTasks(t *testing.T) {
	for _, hangs := range []bool{false, true} {
		t.Run(map[bool]string{false: "returns", true: "hangs"}[hangs], func(t *testing.T) {
			s := newSite(t, 1)
			voter, _ := s.join("r1", 0)
			s.serve(voter)
			r, _ := s.join("r2", map[bool]time.Duration{true: 3 * time.Second}[hangs])
			_, unlock, err := r.Locks().Lock(t.Context(), "job", lock.AtLeast(time.Hour))
			must(t, err)
			unlock()
			r.Go(func(ctx context.Context) error {
				<-ctx.Done()
				if hangs {
					<-t.Context().Done()
				}
				return ctx.Err()
			})
			stopped, stop := context.WithCancel(t.Context())
			stop()
			if err := r.Serve(stopped, http.NotFoundHandler()); (err != nil) != hangs {
				t.Errorf("Serve returned %v", err)
			}
			_ = r.close() // waits for an overdue shutdown
			if _, _, err := voter.Locks().TryLock(t.Context(), "job"); (err != nil) != hangs {
				t.Errorf("TryLock returned %v", err)
			}
		})
	}
}

func TestShutdownWaitsForLocksInUse(t *testing.T) {
	r, _ := newSite(t, 1).join("r1", 0)
	job, unlock, err := r.Locks().Lock(t.Context(), "job")
	must(t, err)
	stopped, stop := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- r.Serve(stopped, http.NotFoundHandler()) }()
	err = r.Locks().Campaign(t.Context(), "leader", func(ctx context.Context) error {
		stop()
		<-ctx.Done()
		return nil
	})
	if !errors.Is(err, holder.ErrClosed) {
		t.Errorf("Campaign returned %v", err)
	}
	if _, _, err := r.Locks().TryLock(t.Context(), "job"); !errors.Is(err, holder.ErrClosed) {
		t.Errorf("a stopping replica has asked for a lock: %v", err)
	}
	_, unlockInner, err := r.Locks().Lock(job, "account")
	must(t, err)
	unlockInner()
	time.Sleep(100 * time.Millisecond)
	if _, err := lock.Held(job); err != nil || job.Err() != nil {
		t.Errorf("the shutdown has taken the lock of a running job: %v", err)
	}
	unlock()
	must(t, <-served)
}

func TestLocksHaveMetrics(t *testing.T) {
	r, _ := newSite(t, 1).join("r1", 0)
	_, _, err := r.Locks().Lock(t.Context(), "job")
	must(t, err)
	var text bytes.Buffer
	must(t, r.WriteMetrics(&text))
	if !strings.Contains(text.String(), "\ntenure_holder_leases{holder=\"locks\"} 1\ntenure_holder_leases ") {
		t.Errorf("the metrics lack the lock:\n%s", &text)
	}
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(metrics.Collect(r))
	_, err = registry.Gather()
	must(t, err)
}

func TestShutdownClosesAForwardedLongPoll(t *testing.T) {
	s := newSite(t, 1)
	polling := make(chan struct{})
	serve := func(ctx context.Context, r *Replica, f *fleet.Fleet[string]) error {
		return r.Serve(ctx, f.Handle(func(*http.Request) string { return "ann" }, func(_ http.ResponseWriter, req *http.Request, _ string) error {
			close(polling)
			<-req.Context().Done()
			return nil
		}))
	}
	owner, f := s.join("r1", 0)
	must(t, f.Do(t.Context(), "ann", func(context.Context, string) error { return nil }))
	go serve(t.Context(), owner, f)
	entry, g := s.join("r2", 6*time.Second)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	served := make(chan error, 1)
	go func() { served <- serve(ctx, entry, g) }()
	go func() {
		<-polling
		stop()
	}()
	request, _ := http.NewRequest("GET", "http://"+entry.Options().HTTP+"/poll?since=1", nil)
	if response, err := http.DefaultTransport.RoundTrip(request); !errors.Is(err, io.EOF) {
		t.Errorf("got %v and %v, want a closed connection", response, err)
	}
	must(t, <-served)
}

func TestNodeThatCouldNotBeReachedIsRefused(t *testing.T) {
	for _, o := range []Options{
		{NodeListen: ":7600", Insecure: true},
		{NodeListen: "127.0.0.1:0", Peers: []node.Peer{{ID: "r1", Addr: "127.0.0.1:7600"}}},
		{NodeListen: "127.0.0.1:0", Seeds: []string{"127.0.0.1:7600"}, NodeAdvertise: "127.0.0.1:7600"},
	} {
		if _, err := o.resolve("notes"); err == nil || !strings.Contains(err.Error(), "invalid --node-listen") {
			t.Errorf("%s with %v%v: %v", o.NodeListen, o.Peers, o.Seeds, err)
		}
	}
	_, err := Options{NodeListen: "localhost:7501"}.resolve("notes")
	must(t, err)
}

func TestErrorsNameFields(t *testing.T) {
	_, err := Start(t.Context(), "notes", &Options{HTTP: ":8080"})
	for _, want := range []string{"--http is Options.HTTP", "is Options.TLSCA", "is Options.Insecure"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("no %q in %v", want, err)
		}
	}
	parsed, err := parse("--http", ":8080")
	must(t, err)
	if _, err := Start(t.Context(), "notes", parsed); err == nil || strings.Contains(err.Error(), "Options.") {
		t.Errorf("with flags: %v", err)
	}
	for flag, path := range fieldOfFlag {
		name, _, _ := strings.Cut(path, ".")
		if _, ok := reflect.TypeFor[Options]().FieldByName(name); !ok {
			t.Errorf("--%s names the unknown field %s", flag, path)
		}
	}
}

func TestServiceWithoutTenantsUsesLocks(t *testing.T) {
	s := newSite(t, 1)
	r, err := Start(t.Context(), "jobs", &Options{ID: "r1", Peers: s.peers, HTTP: freeport.For(t), Data: s.dir, NoStore: true, Logger: hclog.NewNullLogger()})
	must(t, err)
	defer r.Close()
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	r.Go(func(context.Context) error {
		return r.Locks().Campaign(ctx, r.Options().ID, func(ctx context.Context) error {
			defer stop()
			for r.Ready() != nil && sleep(ctx, 10*time.Millisecond) {
			}
			return nil
		})
	})
	must(t, r.Serve(ctx, nil))
	if ctx.Err() != context.Canceled {
		t.Error("the replica has not become a ready leader")
	}
}

func TestFixedVotersWithoutJoinWaitForALock(t *testing.T) {
	s := newSite(t, 3)
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	var replicas sync.WaitGroup
	var ready atomic.Int32
	for _, peer := range s.peers {
		replicas.Go(func() {
			r, err := Start(ctx, "jobs", &Options{ID: peer.ID, Peers: s.peers, HTTP: "127.0.0.1:0", Data: s.dir, NoStore: true, Logger: hclog.NewNullLogger()})
			if err != nil {
				t.Error(err)
				return
			}
			r.Go(func(running context.Context) error {
				for r.Ready() != nil && sleep(running, 10*time.Millisecond) {
				}
				if ready.Add(1) < 3 {
					return nil
				}
				return r.Locks().Campaign(running, "job", func(leading context.Context) error {
					stop()
					<-leading.Done()
					time.Sleep(4 * member.QuietPeriod)
					limited, cancel := context.WithTimeout(t.Context(), 10*time.Second)
					defer cancel()
					if _, err := r.Cluster().Get(limited, "job"); err != nil {
						t.Errorf("the cluster has stopped before the lock's holder: %v", err)
					}
					return nil
				})
			})
			if err := r.Serve(ctx, nil); err != nil {
				t.Error(err)
			}
		})
	}
	replicas.Wait()
	if ctx.Err() != context.Canceled {
		t.Error("no replica has become the leader")
	}
}
