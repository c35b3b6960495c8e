package fleet_test

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/longtest"
)

// A plan reads every tenant, so a drain is linear only if it needs few plans.
func TestDrainPlansRarely(t *testing.T) {
	skipIfShort(t)
	var log logBuffer
	inWorld(t, 2, 2000, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Logger = hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Debug})
		}
	}, func(w *world, all []*replica) {
		before := len(log.String())
		all[1].leave()
		time.Sleep(100 * time.Millisecond)
		logged := log.String()[before:]
		if plans, lines := strings.Count(logged, "planned:"), strings.Count(logged, "[INFO]"); plans > 10 || lines != 1 {
			t.Errorf("%d plans and %d log lines for 1000 moves", plans, lines)
		}
		w.spread(1)
	})
}

func TestDrainKeepsPaceWithOpen(t *testing.T) {
	skipIfShort(t)
	inWorld(t, 1, 500, asIs, func(w *world, all []*replica) {
		w.mu.Lock()
		w.openTime = time.Second
		w.mu.Unlock()
		w.join("r2")
		time.Sleep(time.Second)
		fewest := len(w.names)
		stop := repeat(1, func(int) { time.Sleep(100 * time.Millisecond); fewest = min(fewest, w.total()) })
		err := all[0].drain()
		time.Sleep(5 * time.Second)
		stop()
		if err != nil || fewest < 230 {
			t.Errorf("%d tenants were paused at the same time; error %v", len(w.names)-fewest, err)
		}
		w.spread(1)
	})
}

func TestLargeFailoverUsesFewGoroutines(t *testing.T) {
	longtest.Require(t)
	inWorld(t, 2, 12_000, asIs, func(w *world, all []*replica) {
		w.mu.Lock()
		w.openTime = time.Millisecond
		w.mu.Unlock()
		all[1].kill()
		peak := 0
		for range 102 {
			time.Sleep(holder.DefaultTTL / 100)
			peak = max(peak, runtime.NumGoroutine())
		}
		w.spread(1)
		if peak > 4000 {
			t.Errorf("%d goroutines for 6000 orphans", peak)
		}
		all[1].link.set(true) // so that it closes without retries
	})
}

func TestFailoverFollowsWeights(t *testing.T) {
	weight := func(name string) int { return cmp.Or(map[string]int{"tenant-0000": 40}[name], 1) }
	for _, end := range []func(*replica){(*replica).kill, (*replica).leave} {
		inWorld(t, 5, 161, func(w *world) {
			w.change = func(c *fleet.Config[*book]) {
				c.Tenants = fleet.Poll(time.Minute, func(ctx context.Context) ([]fleet.Tenant, error) {
					list, err := w.list(ctx)
					list[0].Weight = weight(list[0].Name)
					return list, err
				})
			}
		}, func(w *world, all []*replica) {
			i := slices.IndexFunc(all, func(r *replica) bool { return w.loads()[r.name] > 1 }) // usually the planner
			end(all[i])
			all = slices.Delete(all, i, i+1)
			time.Sleep(holder.DefaultTTL + time.Second)
			loads := make(map[string]int)
			for _, name := range w.names {
				loads[w.owner(all, name).name] += weight(name)
			}
			if slices.Max(slices.Collect(maps.Values(loads))) > 52 {
				t.Errorf("loads are %v, want about 50 each", loads)
			}
		})
	}
}

func TestListedTenantWaitsForPlacement(t *testing.T) {
	for _, fixed := range []bool{false, true} {
		inWorld(t, 0, 3, asIs, func(w *world, _ []*replica) {
			if fixed {
				w.change = func(c *fleet.Config[*book]) { c.Tenants = fleet.Fixed(w.names...) }
			}
			r := w.join("r1")
			r.expect(w.names[0], 200)
			r.expect("unlisted", 404)
		})
	}
}

func TestMassEventsLogSummaries(t *testing.T) {
	var log logBuffer
	inWorld(t, 1, 100, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			logTo(&log)(c)
			c.Close = func(*book) error { return errors.New("disk failure") }
		}
	}, func(w *world, _ []*replica) {
		w.mu.Lock()
		w.names = w.names[:5]
		w.mu.Unlock()
		time.Sleep(3 * time.Minute)
		logged := log.String()
		if !strings.Contains(logged, "retired=95") || !strings.Contains(logged, "more_tenants=92") || strings.Count(logged, "\n") > 6 {
			t.Errorf("the log is:\n%s", logged)
		}
	})
}
