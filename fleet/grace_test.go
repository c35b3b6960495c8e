package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/fleet/alarm"
)

const grace = 5 * time.Minute

var errCutOff = errors.New("the work was cut off")

func withGrace(c *fleet.Config[*book]) { c.Grace = grace }

// work runs a request or a stream of that length on the tenant's owner. The error is not nil
// if it was cut off.
func (w *world) work(tenant string, length time.Duration, streams bool) error {
	return w.ownerOf(tenant).Do(w.Context(), tenant, func(ctx context.Context, _ *book) error {
		if streams {
			w.must(fleet.BeforeSend(ctx))
		}
		return finish(ctx, length)
	})
}

func finish(ctx context.Context, length time.Duration) error {
	select {
	case <-time.After(length):
		return nil
	case <-ctx.Done():
		return errCutOff
	}
}

// timeDrain drains a replica, and returns how long that took.
func (r *replica) timeDrain() time.Duration {
	began := time.Now()
	r.must(r.Drain(r.Context()))
	return time.Since(began)
}

func TestGraceCoversARollingRestart(t *testing.T) {
	for mode, change := range map[string]func(*world){
		"listed":    func(w *world) { w.change = withGrace },
		"on demand": onDemand(fleet.Demand{Idle: time.Hour}, withGrace),
	} {
		t.Run(mode, func(t *testing.T) {
			inWorld(t, 3, 30, change, func(w *world, all []*replica) {
				for _, name := range w.names {
					all[0].expect(name, 200)
				}
				during := func(event func()) {
					var running sync.WaitGroup
					for i, name := range w.names {
						running.Go(func() {
							if err := w.work(name, 2*time.Minute, i%2 == 0); err != nil {
								t.Errorf("%s was cut off: %v", name, err)
							}
						})
					}
					time.Sleep(10 * time.Millisecond) // the requests do not look long yet
					event()
					running.Wait()
					time.Sleep(10 * time.Second)
				}
				for _, r := range all {
					during(func() {
						if took := r.timeDrain(); took > 2*time.Minute+2*time.Second {
							t.Errorf("the drain of %s took %v", r.name, took)
						}
						r.leave()
					})
					during(func() { w.join(r.name) })
					if w.loads()[r.name] == 0 {
						t.Errorf("no tenant moved to the new %s", r.name)
					}
				}
			})
		})
	}
}

func TestGraceDelaysOnlyTenantsWithLongWork(t *testing.T) {
	inWorld(t, 1, 0, onDemand(fleet.Demand{}, withGrace), func(w *world, all []*replica) {
		for _, name := range []string{"idle", "hot", "long"} {
			all[0].expect(name, 200)
		}
		defer repeat(3, func(i int) { // this tenant is never without a request
			err := w.ownerOf("hot").Do(w.Context(), "hot", func(ctx context.Context, _ *book) error {
				return finish(ctx, time.Duration(200+i*70)*time.Millisecond)
			})
			if errors.Is(err, errCutOff) {
				t.Errorf("a short request: %v", err)
			}
			time.Sleep(time.Millisecond)
		})()
		cut := make(chan error)
		go func() { cut <- w.work("long", time.Hour, true) }()
		other := w.join("r2")
		time.Sleep(2 * time.Second)
		began := time.Now()
		drained := make(chan time.Duration)
		go func() { drained <- all[0].timeDrain() }()
		time.Sleep(3 * time.Second)
		if loads := w.loads(); loads["r1"] != 1 || loads["r2"] != 2 {
			t.Errorf("after 3 s, the replicas have %v", loads)
		}
		defer repeat(1, func(int) {
			asked := time.Now()
			other.expect("long", 200)
			if waited := time.Since(asked); waited > 500*time.Millisecond {
				t.Errorf("a request for the waiting tenant took %v", waited)
			}
			time.Sleep(time.Second)
		})()
		if err := <-cut; err == nil || time.Since(began) < grace {
			t.Errorf("the endless stream ended after %v: %v", time.Since(began), err)
		}
		if took := <-drained; took > grace+3*time.Second {
			t.Errorf("the drain took %v", took)
		}
	})
}

func TestGraceMovesATenantBetweenTwoStreams(t *testing.T) {
	inWorld(t, 1, 0, onDemand(fleet.Demand{}, withGrace), func(w *world, all []*replica) {
		all[0].expect("ann", 200)
		w.join("r2")
		defer repeat(1, func(int) {
			if err := w.work("ann", 20500*time.Millisecond, true); errors.Is(err, errCutOff) {
				t.Errorf("a stream was cut off: %v", err)
			}
			time.Sleep(time.Millisecond)
		})()
		time.Sleep(5 * time.Second)
		if took := all[0].timeDrain(); took > 20*time.Second {
			t.Errorf("the drain took %v", took)
		}
	})
}

func TestGraceDoesNotApplyToUrgentCloses(t *testing.T) {
	for event, happen := range map[string]func(*replica){
		"delete":     func(r *replica) { r.must(r.Delete(r.Context(), "ann")) },
		"reopen":     func(r *replica) { r.breakTenant("ann") },
		"lost lease": func(r *replica) { r.link.set(false) },
		"close":      func(r *replica) { _ = r.Close() },
	} {
		t.Run(event, func(t *testing.T) {
			inWorld(t, 1, 0, onDemand(fleet.Demand{}, withGrace, new(vault).configure), func(w *world, all []*replica) {
				all[0].expect("ann", 200)
				cut := make(chan error, 1)
				go func() { cut <- w.work("ann", time.Hour, true) }()
				w.join("r2")
				w.must(fleet.Cordon(w.Context(), w.store, "books", "r1"))
				time.Sleep(time.Minute)
				if len(cut) > 0 {
					t.Fatalf("the cordon cut the stream off: %v", <-cut)
				}
				happen(all[0])
				time.Sleep(10 * time.Second)
				if len(cut) == 0 {
					t.Error("the stream still runs")
				}
			})
		})
	}
}

func TestGraceDoesNotApplyToAHungRequest(t *testing.T) {
	inWorld(t, 1, 0, onDemand(fleet.Demand{}, withGrace), func(w *world, all []*replica) {
		all[0].expect("ann", 200)
		go w.work("ann", time.Hour, false)
		time.Sleep(grace)
		w.join("r2")
		if took := all[0].timeDrain(); took > 10*time.Second {
			t.Errorf("the drain took %v", took)
		}
	})
}

// The tenant starts a job of 2 minutes every 50 s, so it is never without one.
func TestGraceRepeatsNoJob(t *testing.T) {
	var due atomic.Int64
	var finished, cutOff atomic.Int32
	jobs := func(c *fleet.Config[*book]) {
		c.NextAlarm = func(context.Context, *book) (time.Time, error) { return time.Unix(due.Load(), 0), nil }
		c.Alarm = func(ctx context.Context, _ *book) error {
			key := fmt.Sprint(due.Swap(time.Now().Unix() + 50))
			return alarm.StartJob(ctx, alarm.Job{Name: "turn", Key: key, Done: func(error) {}, Run: func(ctx context.Context) error {
				err := finish(ctx, 2*time.Minute)
				if err == nil {
					finished.Add(1)
				} else {
					cutOff.Add(1)
				}
				return err
			}})
		}
	}
	inWorld(t, 1, 0, onDemand(fleet.Demand{}, withGrace, jobs), func(w *world, all []*replica) {
		all[0].expect("ann", 200)
		w.join("r2")
		time.Sleep(10 * time.Second)
		if took := all[0].timeDrain(); took >= grace {
			t.Errorf("the drain took %v", took)
		}
		time.Sleep(10 * time.Second)
		if finished.Load() < 3 || cutOff.Load() > 0 {
			t.Errorf("%d jobs finished, and %d were cut off", finished.Load(), cutOff.Load())
		}
		if due.Load() < time.Now().Unix() {
			t.Error("the next owner did not start the job that was due")
		}
	})
}

func TestForwardedStreamsGetTheGrace(t *testing.T) {
	inWorld(t, 2, 0, onDemand(fleet.Demand{}, withGrace), func(w *world, all []*replica) {
		began := time.Now()
		all[0].timeDrain()
		<-all[0].Drained().Done()
		if took := time.Since(began); took < grace || took > grace+time.Second {
			t.Errorf("forwarded streams ended after %v", took)
		}
	})
}

func TestInvalidGrace(t *testing.T) {
	virtual(t, func(t *testing.T) {
		_, err := fleet.Join(t.Context(), fleet.Config[*book]{Name: "books", Cluster: newLink(newWorld(t, 0).store), Grace: -time.Second})
		var invalid *tenure.InvalidError
		if !errors.As(err, &invalid) || invalid.Field != "grace" {
			t.Errorf("got %v", err)
		}
	})
}
