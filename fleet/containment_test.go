package fleet_test

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// A network is a world's transport with broken links.
type network struct {
	world  *world
	from   string
	broken *atomic.Pointer[func(from, to string) bool]
	silent bool
}

func (n network) RoundTrip(req *http.Request) (*http.Response, error) {
	if broken := n.broken.Load(); broken == nil || !(*broken)(n.from, req.URL.Hostname()) {
		return n.world.RoundTrip(req)
	}
	if n.silent {
		<-req.Context().Done()
	}
	return nil, &net.OpError{Op: "dial", Err: errors.New("no route to host")}
}

func TestUnreachableReplica(t *testing.T) {
	skipIfShort(t)
	deaf := func(_, to string) bool { return to == "r1" }
	for name, c := range map[string]struct {
		replicas       int
		broken         func(from, to string) bool
		silent, evicts bool
	}{
		"dead port":        {replicas: 3, broken: deaf, evicts: true},
		"silent port":      {replicas: 6, broken: deaf, silent: true, evicts: true},
		"one of two":       {replicas: 2, broken: deaf, evicts: true},
		"isolated":         {replicas: 4, broken: func(from, to string) bool { return (from == "r1") != (to == "r1") }, evicts: true},
		"one bad link":     {replicas: 3, broken: func(from, to string) bool { return from == "r2" && to == "r1" }},
		"link between two": {replicas: 2, broken: func(from, to string) bool { return from != to }},
		"one reaches none": {replicas: 3, broken: func(from, _ string) bool { return from == "r2" }},
		"halves":           {replicas: 4, broken: func(from, to string) bool { return (from < "r3") != (to < "r3") }},
		"all":              {replicas: 3, broken: func(_, _ string) bool { return true }},
	} {
		t.Run(name, func(t *testing.T) {
			var broken atomic.Pointer[func(from, to string) bool]
			var log logBuffer
			inWorld(t, c.replicas, 12, func(w *world) {
				w.change = func(cfg *fleet.Config[*book]) {
					logTo(&log)(cfg)
					cfg.Transport = network{w, cfg.Replica, &broken, c.silent}
				}
			}, func(w *world, all []*replica) {
				broken.Store(&c.broken)
				time.Sleep(30 * time.Second)
				s, err := fleet.ReadStatus(w.Context(), w.store, "books")
				w.must(err)
				if s.Replicas[0].Unreachable != c.evicts || (w.loads()["r1"] == 0) != c.evicts || !c.evicts && w.count() != 12 {
					t.Errorf("loads %v after %d opens; %+v", w.loads(), w.count(), s.Replicas[0])
				}
				if !strings.Contains(log.String(), "reachable") {
					t.Errorf("the log is %q", log.String())
				}
				broken.Store(nil)
				time.Sleep(3 * time.Minute)
				w.spread(len(all))
			})
		})
	}
}

func TestDrainAvoidsUnreachableNewcomer(t *testing.T) {
	inWorld(t, 3, 12, asIs, func(w *world, all []*replica) {
		w.join("deaf")
		w.mu.Lock()
		delete(w.replicas, "deaf:80")
		w.mu.Unlock()
		time.Sleep(5 * time.Second)
		all[2].leave()
		time.Sleep(time.Second)
		w.spread(2)
		if w.loads()["deaf"] > 0 {
			t.Errorf("loads are %v", w.loads())
		}
	})
}

// hungHandlers is a world's transport in which some servers respond only to "OPTIONS *".
type hungHandlers struct {
	world *world
	hang  func(replica string) bool
}

func (h hungHandlers) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.URL.Path == "*" || !h.hang(req.URL.Hostname()) {
		return h.world.RoundTrip(req)
	}
	select {
	case <-req.Context().Done():
	case <-time.After(5 * time.Second):
	}
	return nil, errors.New("no response")
}

// Only one replica forwards requests, so the others have to confirm its report.
func TestHungHandlers(t *testing.T) {
	for name, everywhere := range map[string]bool{"one replica": false, "all replicas": true} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 3, 6, func(w *world) {
				w.change = func(c *fleet.Config[*book]) {
					c.Transport = hungHandlers{w, func(replica string) bool { return everywhere || replica == "r1" }}
				}
			}, func(w *world, all []*replica) {
				time.Sleep(15 * time.Second)
				for _, name := range w.names {
					if w.owner(all, name) == all[0] {
						defer repeat(1, func(int) { all[1].post(name); time.Sleep(time.Second) })()
					}
				}
				time.Sleep(30 * time.Second)
				if loads := w.loads(); (loads["r1"] > 0) != everywhere || everywhere && w.count() != 6 {
					t.Errorf("loads are %v after %d opens", loads, w.count())
				}
			})
		})
	}
}

// A fleet without HTTP handlers, such as a gRPC service, has only its listeners to probe.
func TestReplicaThatNeverListens(t *testing.T) {
	inWorld(t, 0, 0, asIs, func(w *world, _ []*replica) {
		ports := map[string]accepted{"r2:80": make(accepted), "r3:80": make(accepted)}
		dial := func(_ context.Context, _, addr string) (net.Conn, error) {
			if ports[addr] == nil {
				return nil, errors.New("connection refused")
			}
			client, server := net.Pipe()
			ports[addr] <- server
			return client, nil
		}
		for _, port := range ports {
			defer close(port)
		}
		for _, name := range []string{"r1", "r2", "r3"} {
			f, err := fleet.Join(w.Context(), fleet.Config[string]{
				Name: "books", Cluster: w.store, Replica: name, Addr: name + ":80", Clock: tenure.MonotonicClock(),
				Transport: &http.Transport{DialContext: dial}, Tenants: fleet.Fixed("a", "b", "c"),
				Open: func(context.Context, string, *holder.Lease) (string, error) { return "", nil },
			})
			w.must(err)
			defer f.Close()
			if port := ports[name+":80"]; port != nil {
				go http.Serve(f.Listener(port), nil)
			}
		}
		time.Sleep(30 * time.Second)
		s, err := fleet.ReadStatus(w.Context(), w.store, "books")
		w.must(err)
		if r := s.Replicas[0]; !r.Unreachable || r.Tenants > 0 || len(s.Unserved) > 0 {
			t.Errorf("the status is %+v", s)
		}
	})
}

// A request that passes through a drained replica must not block its server's Shutdown forever.
func TestForwardedRequestWithoutResponse(t *testing.T) {
	for name, c := range map[string]struct {
		rest  string
		pause time.Duration // if not zero, the body's last byte follows this long after the drain
		takes time.Duration
		want  int
	}{
		"long poll":             {"\r\n", 0, time.Hour, 503},
		"long poll with a body": {"Content-Length: 2\r\n\r\n{", time.Second, time.Hour, 503},
		"idle upload":           {"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n", 0, time.Hour, 503},
		"slow upload":           {"Content-Length: 2\r\n\r\n{", 109 * time.Second, 20 * time.Second, 200},
		"slow request":          {"\r\n", 0, 25 * time.Second, 200},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 1, 1, func(w *world) {
				w.change = func(c *fleet.Config[*book]) { c.Transport = &http.Transport{DialContext: w.dial} }
			}, func(w *world, all []*replica) {
				entry := w.join("entry")
				for _, r := range []*replica{all[0], entry} {
					r.mux.Handle("/wait/{tenant}", r.Handle(fleet.PathValue("tenant"), func(_ http.ResponseWriter, req *http.Request, _ *book) error {
						_, err := io.Copy(io.Discard, req.Body)
						select {
						case <-req.Context().Done():
						case <-time.After(c.takes):
						}
						return err
					}))
				}
				conn, err := w.dial(w.Context(), "", "entry:80")
				w.must(err)
				defer conn.Close()
				_, err = io.WriteString(conn, "POST /wait/"+w.names[0]+" HTTP/1.1\r\nHost: x\r\n"+c.rest)
				w.must(errors.Join(err, entry.drain()))
				if c.pause > 0 {
					time.Sleep(c.pause)
					_, err = io.WriteString(conn, "}")
				}
				w.must(errors.Join(err, conn.SetReadDeadline(time.Now().Add(31*time.Second))))
				response, err := http.ReadResponse(bufio.NewReader(conn), nil)
				w.must(err)
				if body, _ := io.ReadAll(response.Body); response.StatusCode != c.want || c.want == 503 && !strings.Contains(string(body), "shutting down") {
					t.Errorf("got %d %s", response.StatusCode, body)
				}
			})
		})
	}
}

func TestFailoversAreCounted(t *testing.T) {
	inWorld(t, 2, 6, asIs, func(w *world, all []*replica) {
		all[1].kill()
		time.Sleep(holder.DefaultTTL + time.Second)
		var metrics strings.Builder
		w.must(all[0].WriteMetrics(&metrics))
		if want := `tenure_fleet_moves_total{fleet="books",reason="failover"} 3`; !strings.Contains(metrics.String(), want) {
			t.Errorf("no %s in:\n%s", want, &metrics)
		}
	})
}

// A poison is a tenant whose Open crashes the replica, which then restarts.
type poison struct {
	crashes  atomic.Int32
	cured    atomic.Bool
	restarts sync.WaitGroup
}

func (p *poison) hook(w *world, restartAfter time.Duration) func(*fleet.Config[*book]) {
	return beforeOpen(func(name, tenant string) error {
		if tenant != w.names[0] || p.cured.Load() {
			time.Sleep(200 * time.Millisecond) // a bystander of the crash
			return nil
		}
		time.Sleep(100 * time.Millisecond)
		w.mu.Lock()
		r := w.replicas[name+":80"]
		w.mu.Unlock()
		p.crashes.Add(1)
		r.kill()
		go r.Close()
		p.restarts.Go(func() { time.Sleep(restartAfter); w.join(name) })
		return errors.New("crashed")
	})
}

func TestQuarantine(t *testing.T) {
	skipIfShort(t)
	for name, c := range map[string]struct {
		replicas int
		restart  time.Duration
	}{"with survivors": {3, 2 * time.Second}, "all replicas die": {1, 40 * time.Second}} {
		t.Run(name, func(t *testing.T) {
			var p poison
			inWorld(t, c.replicas, 12, func(w *world) { w.hangs, w.change = true, p.hook(w, c.restart) }, func(w *world, _ []*replica) {
				defer p.restarts.Wait()
				expect := func(crashes int32) {
					t.Helper()
					s, err := fleet.ReadStatus(w.Context(), w.store, "books")
					w.must(err)
					if p.crashes.Load() != crashes || w.total() != 11 || len(s.Quarantined) != 1 || s.Quarantined[0].Tenant != w.names[0] {
						t.Errorf("%d crashes, want %d; %d open; quarantined: %+v", p.crashes.Load(), crashes, w.total(), s.Quarantined)
					}
				}
				time.Sleep(130 * time.Second)
				expect(3)
				if status, body := w.replicas["r1:80"].post(w.names[0]); status != 503 || !strings.Contains(body, "quarantined") {
					t.Errorf("got %d %s", status, body)
				}
				time.Sleep(7 * time.Minute)
				expect(4)
				w.must(fleet.Unquarantine(w.Context(), w.store, "books", w.names[0]))
				time.Sleep(time.Minute)
				expect(5)
				p.cured.Store(true)
				w.must(fleet.Unquarantine(w.Context(), w.store, "books", w.names[0]))
				time.Sleep(20 * time.Second)
				if w.total() != 12 || w.records("trial/") != 0 {
					t.Errorf("%d open, %d trial keys", w.total(), w.records("trial/"))
				}
			})
		})
	}
}

func TestQuarantineOnDemand(t *testing.T) {
	var p poison
	inWorld(t, 3, 1, func(w *world) { onDemand(fleet.Demand{}, new(vault).configure, p.hook(w, time.Second))(w) }, func(w *world, _ []*replica) {
		w.must(fleet.Cordon(w.Context(), w.store, "books", "entry"))
		entry := w.join("entry")
		for end := time.Now().Add(100 * time.Second); time.Now().Before(end); time.Sleep(time.Second) {
			entry.expect(w.names[0], 503)
		}
		if p.crashes.Load() != 3 || len(entry.Status().Quarantined) != 1 {
			t.Errorf("%d crashes, status %+v", p.crashes.Load(), entry.Status())
		}
		p.cured.Store(true)
		w.must(entry.remove(w.names[0]))
		time.Sleep(time.Second)
		entry.expect(w.names[0], 200)
	})
}

func TestCallsBetweenTenantsInADrain(t *testing.T) {
	overHTTP := func(_ context.Context, r *replica, tenant string) { r.expect(tenant, 200) }
	for name, call := range map[string]func(context.Context, *replica, string){
		"over HTTP":               overHTTP,
		"through another replica": func(_ context.Context, r *replica, tenant string) { r.all[1].expect(tenant, 200) },
		"by Do": func(ctx context.Context, r *replica, tenant string) {
			if err := r.follow(func(at *replica) error { return at.Do(ctx, tenant, noWork) }); err != nil {
				r.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 1, 2, asIs, func(w *world, all []*replica) {
				next := w.join("r2")
				defer repeat(16, func(i int) {
					start := time.Now()
					err := next.use(w.names[i%2], func(ctx context.Context, b *book) error {
						time.Sleep(time.Duration(20+i) * time.Millisecond)
						call(ctx, b.at, w.names[1-i%2])
						return ctx.Err()
					})
					if took := time.Since(start); err != nil || took > time.Second {
						t.Errorf("after %v: %v", took, err)
					}
				})()
				time.Sleep(105 * time.Millisecond)
				if err := all[0].drain(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestEndlessRequestsDelayADrainOnce(t *testing.T) {
	skipIfShort(t)
	inWorld(t, 1, 400, asIs, func(w *world, all []*replica) {
		for _, name := range w.names {
			all[0].occupy(name)
		}
		w.join("r2")
		time.Sleep(time.Second)
		if took := all[0].timeDrain(); took < 14*time.Second || took > 16*time.Second {
			t.Errorf("the drain took %v of virtual time", took)
		}
	})
}

func TestRemovedMarksLeaveNothing(t *testing.T) {
	inWorld(t, 0, 0, asIs, func(w *world, _ []*replica) {
		w.must(fleet.Cordon(w.Context(), w.store, "books", "r1"))
		w.must(fleet.Uncordon(w.Context(), w.store, "books", "r1"))
		if n := w.records(""); n != 0 {
			t.Errorf("%d records remain", n)
		}
	})
}

func TestDrainReturnsWithoutTheCluster(t *testing.T) {
	inWorld(t, 2, 4, asIs, func(w *world, all []*replica) {
		w.store.SetReachable(false)
		ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
		defer cancel()
		w.must(all[0].Drain(ctx))
	})
}
