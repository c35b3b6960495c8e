package fleet_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/internal/longtest"
)

// A rollout is a fleet of workers whose versions have different fixed lists.
type rollout struct {
	*world
	*broker
	list    []string // of the next replica
	running []*replica
	started int
}

func numbered(from, to int) (names []string) {
	for i := from; i < to; i++ {
		names = append(names, fmt.Sprintf("p%02d", i))
	}
	return names
}

// inRollout starts three replicas with a list. The test fails if a replica warms or opens a name
// that its own list lacks.
func inRollout(t *testing.T, list []string, test func(*rollout)) {
	t.Helper()
	withBroker(t, 0, 0, func(w *world, _ []*replica, b *broker) {
		r := &rollout{world: w, broker: b}
		w.change = r.configure
		for range 3 {
			r.add(list)
		}
		time.Sleep(5 * time.Second)
		test(r)
	})
}

func (r *rollout) configure(c *fleet.Config[*book]) {
	list, open := r.list, c.Open
	c.Tenants, c.Run = fleet.Fixed(list...), r.consume
	c.Warm = func(_ context.Context, name string) error {
		if !slices.Contains(list, name) {
			r.Errorf("%s prepares %s, which its list lacks", c.Replica, name)
		}
		return nil
	}
	c.Open = func(ctx context.Context, name string, lease *holder.Lease) (*book, error) {
		_ = c.Warm(ctx, name)
		return open(ctx, name, lease)
	}
}

func (r *rollout) add(list []string) *replica {
	r.list = list
	r.started++
	added := r.join(fmt.Sprint("r", r.started))
	r.running = append(r.running, added)
	return added
}

func (r *rollout) remove(old *replica, stop func(*replica)) {
	stop(old)
	r.running = slices.DeleteFunc(r.running, func(other *replica) bool { return other == old })
}

// consumes checks that exactly these names are consumed, and that the status is calm.
func (r *rollout) consumes(when string, want []string) {
	r.Helper()
	if got := slices.Sorted(maps.Keys(r.consumers())); !slices.Equal(got, want) {
		r.Errorf("%s, the fleet consumes %v, want %v", when, got, want)
	}
	if s := r.running[0].Status(); len(s.Unserved)+len(s.Problems) > 0 || s.Tenants != len(want) {
		r.Errorf("%s, the status is %+v", when, s)
	}
}

// listKeys returns the keys that only different lists need.
func (r *rollout) listKeys() (keys []string) {
	r.must(keyspace.Each(r.Context(), r.store, "books/", func(v tenure.View) {
		if strings.HasPrefix(v.Record.Key, "books/bar/") || strings.HasPrefix(v.Record.Key, "books/listed/") {
			keys = append(keys, v.Record.Key)
		}
	}))
	return keys
}

func TestRolloutChangesAFixedList(t *testing.T) {
	old := numbered(0, 12)
	for name, next := range map[string][]string{"drop": numbered(1, 12), "add": numbered(0, 20), "both": numbered(6, 18), "rename all": numbered(20, 32)} {
		for _, pause := range []time.Duration{0, 30 * time.Second} {
			t.Run(fmt.Sprint(name, " with pauses of ", pause), func(t *testing.T) {
				inRollout(t, old, func(r *rollout) {
					for _, list := range [][]string{next, old} { // the second is a rollback
						for _, replaced := range slices.Clone(r.running) {
							r.add(list)
							time.Sleep(pause)
							r.remove(replaced, (*replica).leave)
						}
						for consumed := range r.consumers() {
							if !slices.Contains(list, consumed) {
								r.Errorf("%s outlasts the rollout", consumed)
							}
						}
						time.Sleep(5 * time.Second)
						r.consumes("after the rollout", list)
						if keys := r.listKeys(); len(keys) > 0 {
							r.Errorf("keys remain: %v", keys)
						}
					}
				})
			})
		}
	}
}

func TestCanaryWithAnotherFixedList(t *testing.T) {
	old, next := numbered(0, 24), numbered(6, 26)
	for name, stop := range map[string]func(*replica){"leaves": (*replica).leave, "crashes": (*replica).kill} {
		for _, plans := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", plans: ", plans), func(t *testing.T) {
				inRollout(t, old, func(r *rollout) {
					canary := r.add(next)
					for plans && !canary.plans() {
						time.Sleep(5 * time.Second)
						r.add(old)
						r.remove(r.running[0], (*replica).leave)
						time.Sleep(time.Second)
					}
					time.Sleep(5 * time.Second)
					r.consumes("with the canary", numbered(0, 26))
					r.running[len(r.running)-2].expect("p25", 200)
					canary.expect("p00", 200)

					time.Sleep(5 * time.Minute)
					opens := r.count()
					time.Sleep(3 * time.Minute)
					if longtest.Enabled() {
						time.Sleep(2 * time.Hour) // the planner reads its list twice more
					}
					r.consumes("later", numbered(0, 26))
					if r.count() != opens || r.loads()[canary.name] < 6 {
						r.Errorf("%d tenants have moved at rest, and the loads are %v", r.count()-opens, r.loads())
					}

					r.remove(canary, stop)
					time.Sleep(holder.DefaultTTL + 5*time.Second)
					r.consumes("without the canary", old)
					r.running[0].expect("p25", 404)
				})
			})
		}
	}
}

func TestCanaryGetsItsShareWithTheFewestMoves(t *testing.T) {
	inRollout(t, numbered(0, 24), func(r *rollout) {
		canary := r.add(numbered(6, 26))
		time.Sleep(10 * time.Minute)
		// The canary opens its two new names, and needs four more.
		if moves := r.count() - 26; moves != 4 || r.loads()[canary.name] != 6 {
			r.Errorf("%d tenants have moved, want 4, and the loads are %v", moves, r.loads())
		}
	})
}

func TestRestartOfAllReplicasChangesAFixedList(t *testing.T) {
	for name, stop := range map[string]func(*replica){"after a drain": (*replica).leave, "after a crash": (*replica).kill} {
		inRollout(t, numbered(0, 12), func(r *rollout) {
			for _, old := range slices.Clone(r.running) {
				r.remove(old, stop)
			}
			for range 3 {
				r.add(numbered(6, 18))
			}
			time.Sleep(holder.DefaultTTL + 5*time.Second)
			r.consumes(name, numbered(6, 18))
		})
	}
}

func TestNameOfAFixedListStaysBesideAPolledList(t *testing.T) {
	inWorld(t, 1, 4, asIs, func(w *world, _ []*replica) {
		w.change = func(c *fleet.Config[*book]) { c.Tenants = fleet.Fixed(append(slices.Clone(w.names), "extra")...) }
		w.join("fixed")
		time.Sleep(5 * time.Minute)
		opens := w.count()
		time.Sleep(5 * time.Minute)
		if w.total() != 5 || w.count() != opens {
			w.Errorf("%d tenants are served, and %d were opened at rest", w.total(), w.count()-opens)
		}
	})
}

func TestNewNameThatFailsIsReportedAndNotRetired(t *testing.T) {
	inRollout(t, numbered(0, 6), func(r *rollout) {
		r.world.mu.Lock()
		r.broken["p06"] = ""
		r.world.mu.Unlock()
		r.add(numbered(0, 7))
		time.Sleep(time.Minute)
		s, err := fleet.ReadStatus(r.Context(), r.store, "books")
		if err != nil || len(s.Unserved) != 1 || r.store.Get("books/retired/p06").Record.Held {
			r.Errorf("the status is %+v, %v", s, err)
		}
	})
}

func TestListedTenantThatNeverHadAnOwnerIsReported(t *testing.T) {
	inRollout(t, numbered(0, 6), func(r *rollout) {
		r.must(fleet.Cordon(r.Context(), r.store, "books", "r4"))
		r.add(numbered(0, 7))
		time.Sleep(15 * time.Second)
		s, err := fleet.ReadStatus(r.Context(), r.store, "books")
		var metrics strings.Builder
		r.must(r.running[0].WriteMetrics(&metrics))
		if err != nil || len(s.Unserved) != 1 || !strings.Contains(metrics.String(), `tenure_fleet_tenants_unserved{fleet="books"} 1`) {
			r.Errorf("the status is %+v, %v, and the metrics are:\n%s", s, err, &metrics)
		}
	})
}
