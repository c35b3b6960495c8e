package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/longtest"
)

// A broker is what the Run of a worker consumes from. It checks for a failure before each batch of 1 s.
type broker struct {
	mu      sync.Mutex
	refuses func(replica, tenant string) bool
	timeout time.Duration     // until a refused call fails
	owners  map[string]string // the replica that consumes, by tenant
	last    map[string]string // the replica that has last called Run, by tenant
	moves   map[string]int    // since the last call of refuse, by tenant
}

func withBroker(t *testing.T, replicas, tenants int, test func(w *world, all []*replica, b *broker), changes ...func(*fleet.Config[*book])) {
	t.Helper()
	b := &broker{owners: make(map[string]string), last: make(map[string]string)}
	b.refuse(none)
	inWorld(t, replicas, tenants, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Run = b.consume
			for _, change := range changes {
				change(c)
			}
		}
	}, func(w *world, all []*replica) { test(w, all, b) })
}

func none(string, string) bool  { return false }
func every(string, string) bool { return true }

func from(replicas ...string) func(string, string) bool {
	return func(replica, _ string) bool { return slices.Contains(replicas, replica) }
}

func (b *broker) refuse(refuses func(replica, tenant string) bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refuses = refuses
	b.moves = make(map[string]int)
}

func (b *broker) consume(ctx context.Context, t *book) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	sleep := func(d time.Duration) {
		b.mu.Unlock()
		defer b.mu.Lock()
		time.Sleep(d)
	}
	if b.last[t.tenant] != t.at.name {
		b.moves[t.tenant]++
	}
	b.last[t.tenant] = t.at.name
	defer delete(b.owners, t.tenant)
	for ; ctx.Err() == nil; sleep(time.Second) {
		if b.refuses(t.at.name, t.tenant) {
			delete(b.owners, t.tenant)
			sleep(b.timeout)
			return errors.New("connection refused")
		}
		b.owners[t.tenant] = t.at.name
	}
	return nil
}

// consumers returns the replica that consumes each tenant.
func (b *broker) consumers() map[string]string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.owners)
}

func (b *broker) mostMoves() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Max(append(slices.Collect(maps.Values(b.moves)), 0))
}

// longestPause watches the tenants, and returns the longest time in which one was not consumed.
func (b *broker) longestPause(watch time.Duration, tenants []string) (longest time.Duration) {
	const step = 500 * time.Millisecond
	pauses := make(map[string]time.Duration)
	for range watch / step {
		time.Sleep(step)
		consumers := b.consumers()
		for _, name := range tenants {
			pauses[name] += step
			if consumers[name] != "" {
				pauses[name] = 0
			}
			longest = max(longest, pauses[name])
		}
	}
	return longest
}

func TestFailingRunMovesToAHealthyReplica(t *testing.T) {
	for name, c := range map[string]struct {
		replicas, tenants int
		bad               []string
		timeout, limit    time.Duration
	}{
		"one of four":      {4, 12, []string{"r2"}, 0, 5 * time.Second},
		"one of two":       {2, 2, []string{"r1"}, 0, 5 * time.Second},
		"many tenants":     {3, 60, []string{"r1"}, 0, 5 * time.Second},
		"four of six":      {6, 18, []string{"r1", "r2", "r3", "r4"}, 0, 7 * time.Second},
		"after a time-out": {4, 12, []string{"r2"}, 10 * time.Second, 15 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withBroker(t, c.replicas, c.tenants, func(w *world, _ []*replica, b *broker) {
				b.timeout = c.timeout
				time.Sleep(time.Minute)
				b.refuse(from(c.bad...))
				first := b.longestPause(15*time.Second, w.names)
				s, err := state.ReadStatus(w.Context(), w.store, "books")
				if err != nil || !strings.Contains(s.Attention(), c.bad[0]+" is failing in Run") {
					w.Errorf("the status says %q, %v", s.Attention(), err)
				}
				if pause := max(first, b.longestPause(5*time.Minute, w.names)); pause > c.limit {
					w.Errorf("a partition was idle for %v", pause)
				}
				b.refuse(none)
				time.Sleep(4 * time.Minute)
				w.spread(c.replicas)
			})
		})
	}
}

func TestSharedFailureOfRunMovesNothing(t *testing.T) {
	withBroker(t, 4, 12, func(w *world, all []*replica, b *broker) {
		time.Sleep(time.Minute)
		b.refuse(every)
		for i := range 300 {
			time.Sleep(time.Second)
			all[0].expect(w.names[i%len(w.names)], 200)
		}
		if moves := b.mostMoves(); moves != 0 {
			w.Errorf("a tenant has moved %d times", moves)
		}
		b.refuse(none)
		time.Sleep(time.Minute)
		if consumers := b.consumers(); len(consumers) != len(w.names) {
			w.Errorf("a minute after the outage, the consumers are %v", consumers)
		}
		w.spread(4)
	})
}

func TestRunThatFailsEverywhereMovesAboutOncePerMinute(t *testing.T) {
	poison := func(_, tenant string) bool { return tenant == "tenant-0000" }
	staggered := func() func(string, string) bool {
		began := time.Now()
		return func(replica, _ string) bool { return time.Since(began) > time.Duration(replica[1]-'1')*5*time.Second }
	}
	for _, replicas := range []int{2, 3, 9} {
		for name, c := range map[string]struct {
			tenants int
			refuses func() func(string, string) bool
		}{
			"only tenant":    {1, func() func(string, string) bool { return poison }},
			"one of many":    {3 * replicas, func() func(string, string) bool { return poison }},
			"noticed slowly": {3 * replicas, staggered},
		} {
			t.Run(fmt.Sprint(name, " on ", replicas), func(t *testing.T) {
				if replicas > 3 {
					longtest.Require(t)
				}
				withBroker(t, replicas, c.tenants, func(w *world, all []*replica, b *broker) {
					time.Sleep(time.Minute)
					b.refuse(c.refuses())
					for range 300 {
						time.Sleep(time.Second)
						all[0].expect(w.names[0], 200)
					}
					if moves := b.mostMoves(); moves > 7 {
						w.Errorf("a tenant has moved %d times in 5 minutes", moves)
					}
					b.refuse(none)
					time.Sleep(time.Minute)
					if consumers := b.consumers(); len(consumers) != c.tenants {
						w.Errorf("a minute after the outage, the consumers are %v", consumers)
					}
					time.Sleep(4 * time.Minute)
					w.spread(min(replicas, c.tenants))
				})
			})
		}
	}
}

func TestReplicaThatStaysBrokenAfterAnOutageLosesItsTenants(t *testing.T) {
	withBroker(t, 3, 9, func(w *world, _ []*replica, b *broker) {
		time.Sleep(time.Minute)
		b.refuse(every)
		time.Sleep(5 * time.Minute)
		b.refuse(from("r1"))
		time.Sleep(80 * time.Second)
		if consumers := b.consumers(); len(consumers) != len(w.names) {
			w.Errorf("the consumers are %v", consumers)
		}
	})
}

// A replica without tenants has no failure to announce, so it looks like a refuge.
func TestTransientErrorBesideABrokenReplica(t *testing.T) {
	for _, replicas := range []int{2, 3} {
		withBroker(t, replicas, replicas-1, func(w *world, all []*replica, b *broker) {
			time.Sleep(time.Minute)
			empty := all[slices.IndexFunc(all, func(r *replica) bool { return w.loads()[r.name] == 0 })]
			b.refuse(every)
			time.Sleep(1500 * time.Millisecond)
			b.refuse(from(empty.name))
			if pause := b.longestPause(3*time.Minute, w.names); pause > 20*time.Second {
				w.Errorf("with %d replicas, a partition was idle for %v", replicas, pause)
			}
		})
	}
}

func TestSuccessClearsTheBackoffOfRun(t *testing.T) {
	withBroker(t, 1, 1, func(w *world, all []*replica, b *broker) {
		b.refuse(every)
		time.Sleep(70 * time.Second)
		b.refuse(none)
		time.Sleep(time.Minute) // Run has worked for only a few seconds
		_ = all[0].Do(w.Context(), w.names[0], func(context.Context, *book) error { return fleet.ErrBroken })
		reopened := b.longestPause(time.Minute/2, w.names)
		b.refuse(every)
		time.Sleep(1500 * time.Millisecond)
		b.refuse(none)
		if failed := b.longestPause(time.Minute, w.names); reopened > time.Second || failed > 2*time.Second {
			w.Errorf("Run starts %v after a reopening, and %v after a new failure", reopened, failed)
		}
	})
}

func TestFailingRunMovesAnOnDemandTenant(t *testing.T) {
	withBroker(t, 3, 1, func(w *world, all []*replica, b *broker) {
		name := w.names[0]
		all[0].expect(name, 200)
		time.Sleep(time.Second)
		b.refuse(from(b.consumers()[name]))
		time.Sleep(2 * time.Second)
		all[0].expect(name, 200)
		time.Sleep(time.Second)
		if b.consumers()[name] == "" {
			w.Error("the tenant has woken where its Run fails")
		}
	}, func(c *fleet.Config[*book]) { c.Tenants = fleet.OnDemand(fleet.Demand{}) })
}
