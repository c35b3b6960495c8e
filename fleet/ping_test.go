package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/disk"
)

// storeLinks are the replicas' connections to their store. Each call on a cut one hangs.
type storeLinks struct {
	cut     sync.Map // by replica
	refuses bool     // instead of hanging
}

func (l *storeLinks) call(ctx context.Context, replica string) error {
	for {
		if _, cut := l.cut.Load(replica); !cut {
			return nil
		} else if l.refuses {
			return errors.New("connection refused")
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func (l *storeLinks) configure(w *world) {
	w.hangs = true
	w.change = func(c *fleet.Config[*book]) {
		call := func(ctx context.Context) error { return l.call(ctx, c.Replica) }
		open, closeBook := c.Open, c.Close
		c.Ping = call
		c.Sync = func(_ *book, ctx context.Context) error { return call(ctx) }
		c.Close = func(b *book) error { return errors.Join(call(w.Context()), closeBook(b)) }
		c.Open = func(ctx context.Context, tenant string, lease *holder.Lease) (*book, error) {
			if err := call(ctx); err != nil {
				return nil, err
			}
			return open(ctx, tenant, lease)
		}
		c.Tenants = fleet.OnDemand(fleet.Demand{Idle: time.Hour})
	}
}

func requestAll(r *replica, prefix string, n int) {
	for i := range n {
		r.expect(fmt.Sprint(prefix, i), 200)
	}
}

func TestReplicaWithoutStoreHandsItsTenantsOn(t *testing.T) {
	for _, c := range []struct {
		cut     []string
		refuses bool
		tenants int
	}{
		{[]string{"r1"}, false, 300}, // more than may close concurrently
		{[]string{"r1"}, true, 30},
		{[]string{"r1", "r2"}, false, 30},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			links := &storeLinks{refuses: c.refuses}
			inWorld(t, 3, 0, links.configure, func(w *world, all []*replica) {
				defer links.cut.Clear()
				requestAll(all[2], "open", c.tenants)
				time.Sleep(100 * time.Millisecond) // a call of Ping has just succeeded
				for _, name := range c.cut {
					links.cut.Store(name, true)
				}
				for i := range 20 {
					go all[2].post(fmt.Sprint("opening", i))
					go all[2].post(fmt.Sprint("open", i))
				}
				time.Sleep(30 * time.Second)
				began := time.Now()
				requestAll(all[0], "open", c.tenants)
				requestAll(all[0], "opening", 20)
				requestAll(all[0], "asleep", 20)
				if waited := time.Since(began); waited > time.Second || w.loads()["r1"] > 0 {
					w.Errorf("the requests waited for %v, and the loads are %v", waited, w.loads())
				}
				links.cut.Clear()
				time.Sleep(3 * time.Minute)
				if loads := w.loads(); loads["r1"] < w.total()/4 {
					w.Errorf("the loads afterwards are %v", loads)
				}
			})
		})
	}
}

func TestSharedOutageMovesNothing(t *testing.T) {
	for _, refuses := range []bool{false, true} {
		links := &storeLinks{refuses: refuses}
		inWorld(t, 3, 0, links.configure, func(w *world, all []*replica) {
			requestAll(all[0], "t", 30)
			for _, outage := range []time.Duration{2500 * time.Millisecond, 3200 * time.Millisecond, 4 * time.Second, 40 * time.Second} {
				for _, r := range all {
					links.cut.Store(r.name, true)
					time.Sleep(time.Second)
				}
				time.Sleep(outage)
				for _, r := range all { // they notice the end at different times
					links.cut.Delete(r.name)
					time.Sleep(time.Second)
				}
				time.Sleep(16 * time.Second)
			}
			if w.count() != 30 {
				w.Errorf("30 tenants were opened %d times", w.count())
			}
			for _, r := range all {
				var metrics strings.Builder
				w.must(r.WriteMetrics(&metrics))
				if !strings.Contains(metrics.String(), `reason="no-store"} 0`) {
					w.Errorf("tenants have left %s", r.name)
				}
			}
		})
	}
}

func TestNoRebalancingOntoAReplicaWithoutTheStore(t *testing.T) {
	links := new(storeLinks)
	inWorld(t, 2, 0, links.configure, func(w *world, all []*replica) {
		links.cut.Store("r2", true)
		time.Sleep(30 * time.Second)
		requestAll(all[0], "t", 20)
		links.cut.Store("r1", true)
		time.Sleep(5 * time.Minute)
		if loads := w.loads(); loads["r1"] != 20 {
			t.Errorf("during the shared outage, the replicas have %v", loads)
		}
		links.cut.Clear()
	})
}

// diskVerdicts returns a world whose replicas' Ping reports what the map has for them.
func diskVerdicts(verdicts *sync.Map) func(*world) {
	return onDemand(fleet.Demand{Idle: time.Hour}, func(c *fleet.Config[*book]) {
		c.Ping = pingFrom(verdicts, c.Replica)
	})
}

func pingFrom(verdicts *sync.Map, replica string) func(context.Context) error {
	return func(context.Context) error {
		verdict, _ := verdicts.Load(replica)
		err, _ := verdict.(error)
		return err
	}
}

func TestReplicaWithAFailedDiskHandsItsTenantsOn(t *testing.T) {
	var verdicts sync.Map
	inWorld(t, 3, 0, diskVerdicts(&verdicts), func(w *world, all []*replica) {
		requestAll(all[2], "t", 30)
		verdicts.Store("r1", fmt.Errorf("%w: cannot write to /data", disk.ErrFailed))
		time.Sleep(20 * time.Second)
		requestAll(all[0], "t", 30)
		requestAll(all[0], "new", 20)
		if loads := w.loads(); loads["r1"] > 0 {
			t.Errorf("the loads are %v", loads)
		}
		problems := func() []fleet.Problem {
			status, err := fleet.ReadStatus(w.Context(), w.store, "books")
			w.must(err)
			return status.Problems
		}
		if p := problems(); len(p) != 1 || !strings.Contains(p[0].Cause, "disk has failed: cannot write to /data") || p[0].Replicas[0] != "r1" {
			t.Errorf("the problems are %+v", p)
		}
		verdicts.Clear()
		time.Sleep(20 * time.Second)
		if p := problems(); len(p) > 0 {
			t.Errorf("after the repair, the problems are %+v", p)
		}
	})
}

func TestFailedDiskIsNotListedAsTheStore(t *testing.T) {
	var verdicts sync.Map
	verdicts.Store("r1", fmt.Errorf("%w: cannot write to /data", disk.ErrFailed))
	configure := onDemand(fleet.Demand{Idle: time.Hour}, func(c *fleet.Config[*book]) {
		c.Ping = pingFrom(&verdicts, c.Replica)
		if c.Replica == "r2" {
			c.Check = func(context.Context) error { return errors.New("the database is down") }
		}
	})
	inWorld(t, 3, 0, configure, func(w *world, _ []*replica) {
		time.Sleep(30 * time.Second)
		status, err := fleet.ReadStatus(w.Context(), w.store, "books")
		w.must(err)
		var got []string
		for _, p := range status.Problems {
			got = append(got, fmt.Sprint(p.Replicas, " ", p.Cause))
		}
		slices.Sort(got)
		want := []string{"[r1] this replica's disk has failed: cannot write to /data", "[r2] the database is down"}
		if !slices.Equal(got, want) {
			t.Errorf("the problems are %q, want %q", got, want)
		}
	})
}

// The other replicas notice a shared hang a little later, and until then their disks are only slow.
func TestSlowDisksMoveNothing(t *testing.T) {
	var verdicts sync.Map
	inWorld(t, 3, 0, diskVerdicts(&verdicts), func(w *world, all []*replica) {
		requestAll(all[0], "t", 30)
		for _, r := range all {
			verdicts.Store(r.name, disk.ErrSlow)
			time.Sleep(30 * time.Second)
		}
		for _, r := range all {
			verdicts.Store(r.name, disk.ErrFailed)
			time.Sleep(30 * time.Second)
		}
		verdicts.Clear()
		time.Sleep(30 * time.Second)
		requestAll(all[0], "t", 30)
		if w.count() != 30 {
			t.Errorf("30 tenants were opened %d times", w.count())
		}
	})
}

// With one shared phase, a replica that has lost its store waits longer for another's confirmation.
func TestPingsKeepThePhaseOfTheirReplica(t *testing.T) {
	var last sync.Map // the time of each replica's latest call
	record := func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Ping = func(context.Context) error {
				last.Store(c.Replica, time.Now())
				return nil
			}
		}
	}
	inWorld(t, 1, 0, record, func(w *world, _ []*replica) {
		time.Sleep(300 * time.Millisecond)
		w.join("r2")
		time.Sleep(time.Minute)
		first, _ := last.Load("r1")
		second, _ := last.Load("r2")
		if first.(time.Time).Equal(second.(time.Time)) {
			w.Errorf("both replicas called Ping at %v", first)
		}
	})
}
