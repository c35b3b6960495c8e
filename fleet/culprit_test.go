package fleet_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/alarm"
	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// A crashSite is a fleet in which the tenant "culprit" kills its replica, which a supervisor
// restarts after 2 s. Every tenant has an alarm each minute.
type crashSite struct {
	replicas     int
	listed       bool
	in           string        // "Open", "Alarm" or "job"
	after        time.Duration // how long that call runs before the crash
	open, alarms time.Duration // how long the calls of healthy tenants take
	backlog      int           // how many jobs crash, if more than one; they run in turn

	w        *world
	armed    atomic.Bool
	crashes  atomic.Int32
	jobs     atomic.Int32              // started from the backlog
	crashed  atomic.Pointer[time.Time] // the latest crash
	restarts sync.WaitGroup
	due      sync.Map // of time.Time, by tenant
	ran      sync.Map // of time.Time, by tenant
}

func (s *crashSite) configure(c *fleet.Config[*book]) {
	if !s.listed {
		c.Tenants = fleet.OnDemand(fleet.Demand{})
	}
	var dead atomic.Bool
	run := func(ctx context.Context, call, tenant string, takes time.Duration) error {
		crashes := tenant == "culprit" && call == s.in && s.armed.Load()
		if crashes {
			takes = s.after
		} else if tenant == "culprit" {
			takes = 0
		}
		select {
		case <-time.After(takes):
		case <-ctx.Done():
			return ctx.Err()
		}
		if crashes && !dead.Swap(true) {
			now := time.Now()
			s.crashed.Store(&now)
			s.crashes.Add(1)
			s.w.named(c.Replica).link.set(false)
			s.restarts.Go(func() { s.w.crash(c.Replica, 2*time.Second) })
		}
		if dead.Load() {
			return errors.New("the process is dead")
		}
		return nil
	}
	open := c.Open
	c.Open = func(ctx context.Context, tenant string, lease *holder.Lease) (*book, error) {
		if err := run(ctx, "Open", tenant, s.open); err != nil {
			return nil, err
		}
		return open(ctx, tenant, lease)
	}
	c.NextAlarm = func(_ context.Context, b *book) (time.Time, error) {
		due, _ := s.due.LoadOrStore(b.tenant, time.Now().Add(time.Minute))
		return due.(time.Time), nil
	}
	c.Alarm = func(ctx context.Context, b *book) error {
		if b.tenant == "culprit" && s.in == "job" { // the call itself succeeds, and so does another job
			s.due.Store(b.tenant, time.Now().Add(s.after+5*time.Second))
			job := func(key, call string) alarm.Job {
				return alarm.Job{Name: "mail", Key: key, Done: func(error) {}, Run: func(ctx context.Context) error { return run(ctx, call, b.tenant, 0) }}
			}
			bad := strconv.Itoa(int(s.jobs.Add(1)) % max(s.backlog, 1))
			return errors.Join(alarm.StartJob(ctx, job("good", "")), alarm.StartJob(ctx, job(bad, "job")))
		}
		if err := run(ctx, "Alarm", b.tenant, s.alarms); err != nil {
			return err
		}
		s.due.Store(b.tenant, time.Now().Add(time.Minute))
		s.ran.Store(b.tenant, time.Now())
		return nil
	}
}

func TestQuarantineFindsOnlyTheCulprit(t *testing.T) {
	for name, s := range map[string]*crashSite{
		"Alarm":                       {replicas: 3, in: "Alarm", open: 200 * time.Millisecond},
		"Alarm in a listed fleet":     {replicas: 3, listed: true, in: "Alarm", open: 200 * time.Millisecond},
		"late in Alarm":               {replicas: 3, in: "Alarm", after: 90 * time.Second},
		"after the notes have gone":   {replicas: 1, listed: true, in: "Alarm", after: 12 * time.Minute},
		"healthy alarms take longer":  {replicas: 1, in: "Alarm", after: 20 * time.Second, alarms: 30 * time.Second},
		"late in Open":                {replicas: 3, in: "Open", after: 50 * time.Second},
		"healthy opens take longer":   {replicas: 1, listed: true, in: "Open", after: 7 * time.Second, open: 10 * time.Second},
		"slow opens and a fast Alarm": {replicas: 1, listed: true, in: "Alarm", open: 8 * time.Second},
		"job":                         {replicas: 3, in: "job", after: time.Second},
		"backlog of jobs":             {replicas: 3, in: "job", after: time.Second, backlog: 8},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "Alarm" {
				skipIfShort(t)
			}
			inWorld(t, s.replicas, 7, func(w *world) { w.names[0], w.hangs, w.change, s.w = "culprit", true, s.configure, w }, s.test)
		})
	}
}

func (s *crashSite) test(w *world, all []*replica) {
	defer s.restarts.Wait()
	defer s.armed.Store(false)
	time.Sleep(s.open)
	for _, name := range w.names {
		w.must(all[0].use(name, noWork))
	}
	s.armed.Store(true)
	if s.listed && s.in == "Open" {
		w.ownerOf("culprit").breakTenant("culprit")
	} else if s.in == "Open" {
		w.ownerOf("culprit").leave()
		w.join("r4")
	}
	watch := func(limit time.Duration, until func(quarantined bool) bool) {
		for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(2 * time.Second) {
			q := w.quarantinedNames()
			if len(q) > 0 && !slices.Equal(q, []string{"culprit"}) {
				w.Fatalf("quarantined %v after %d crashes", q, s.crashes.Load())
			}
			if until(len(q) > 0) {
				return
			}
		}
	}
	watch(time.Hour, func(quarantined bool) bool { return quarantined || s.crashes.Load() > 4 })
	found, at := s.crashes.Load(), time.Now()
	w.Logf("%d crashes", found)
	if found > 4 || len(w.quarantinedNames()) == 0 {
		w.Fatalf("no quarantine after %d crashes", found)
	}
	// The 2 minutes count from the last trial's key, which is at most 20 s older than its crash.
	// The quarantine is visible only once the other suspects of that crash have been cleared.
	crashed := *s.crashed.Load()
	watch(time.Until(crashed.Add(95*time.Second)), func(quarantined bool) bool { return !quarantined })
	if s.crashes.Load() != found {
		w.Errorf("the quarantined tenant ran again within %v of its crash", time.Since(crashed))
	} else if len(w.quarantinedNames()) == 0 {
		w.Errorf("the quarantine ended %v after the crash", time.Since(crashed))
	}
	watch(6*s.alarms, func(bool) bool { return false })
	for _, name := range w.names[1:] {
		if ran, _ := s.ran.Load(name); ran == nil || ran.(time.Time).Before(at.Add(-time.Minute)) {
			w.Errorf("the last alarm of %s ran at %v, and the quarantine began at %v", name, ran, at)
		}
	}

	s.armed.Store(false)
	w.must(fleet.Unquarantine(w.Context(), w.store, "books", "culprit"))
	time.Sleep(time.Second)
	w.must(w.join("r5").use("culprit", noWork)) // a wake for an alarm ends no probation
	time.Sleep(2 * time.Minute)
	if s.alarms > 0 {
		return
	}
	// A call that is running at this moment has a trial too, but not a second later.
	seen := map[string]bool{}
	for range 2 {
		w.must(keyspace.Each(w.Context(), w.store, "books/trial/", func(v tenure.View) {
			if seen[v.Record.Key] {
				w.Errorf("%s remains after the cure", v.Record.Key)
			}
			seen[v.Record.Key] = true
		}))
		time.Sleep(time.Second)
	}
}

func TestLongAlarmIsNotBlamedForACrashAfterOpen(t *testing.T) {
	skipIfShort(t)
	s := &crashSite{replicas: 1, listed: true, alarms: 12 * time.Second}
	inWorld(t, 1, 2, func(w *world) {
		w.names[0], w.hangs, s.w = "culprit", true, w
		w.change = func(c *fleet.Config[*book]) {
			s.configure(c)
			beforeOpen(func(replica, tenant string) error {
				if tenant == "culprit" && s.armed.Load() {
					s.restarts.Go(func() { time.Sleep(8 * time.Second); w.crash(replica, 2*time.Second) })
				}
				return nil
			})(c)
		}
	}, func(w *world, all []*replica) {
		defer s.restarts.Wait()
		defer s.armed.Store(false)
		time.Sleep(55 * time.Second)
		s.armed.Store(true)
		all[0].breakTenant("culprit")
		for end := time.Now().Add(20 * time.Minute); len(w.quarantinedNames()) == 0 && time.Now().Before(end); {
			time.Sleep(2 * time.Second)
		}
		if q := w.quarantinedNames(); !slices.Equal(q, []string{"culprit"}) {
			w.Errorf("quarantined %v", q)
		}
	})
}

// Each kill interrupts a job that never runs again, as if it had been cancelled or had just finished.
func TestKillsDuringDifferentJobsDelayNoJob(t *testing.T) {
	skipIfShort(t)
	var longestDelay atomic.Int64
	inWorld(t, 3, 1, func(w *world) {
		w.hangs, w.change = true, func(c *fleet.Config[*book]) {
			var due atomic.Int64
			c.NextAlarm = func(context.Context, *book) (time.Time, error) { return time.UnixMilli(max(due.Load(), 1)), nil }
			c.Alarm = func(ctx context.Context, _ *book) error {
				start := time.Now()
				due.Store(start.Add(time.Second).UnixMilli())
				return alarm.StartJob(ctx, alarm.Job{Name: "mail", Key: start.String(), Done: func(error) {}, Run: func(ctx context.Context) error {
					longestDelay.Store(max(longestDelay.Load(), int64(time.Since(start))))
					task.Sleep(ctx, 2*time.Second)
					return nil
				}})
			}
		}
	}, func(w *world, _ []*replica) {
		for kills := 1; kills <= 6; kills++ {
			w.crash(w.ownerOf(w.names[0]).name, 2*time.Second)
			time.Sleep(30 * time.Second)
			if q, delay := w.quarantinedNames(), time.Duration(longestDelay.Load()); len(q) > 0 || delay > 3*time.Second {
				w.Fatalf("after %d kills, %v is quarantined, and a job has waited for %v", kills, q, delay)
			}
		}
		trials := 0
		w.must(keyspace.Each(w.Context(), w.store, "books/trial/", func(tenure.View) { trials++ }))
		if trials < 5 {
			w.Errorf("the kills left only %d trials", trials)
		}

		// A second trial remains for a day if its job is cancelled.
		orphan := state.CallTrial("books", "gone/1", w.names[0], "c0ffee", 2, time.Now())
		time.Sleep(15 * time.Minute)
		w.must(keyspace.Mark(w.Context(), w.store, "books", orphan))
		w.ownerOf(w.names[0]).leave()
		time.Sleep(time.Minute)
		if time.Duration(longestDelay.Load()) > 3*time.Second {
			w.Errorf("an old trial has delayed a job by %v", time.Duration(longestDelay.Load()))
		}
	})
}

// A paused replica's trial looks like a failed one until that replica resumes.
func TestPausedReplicaLeavesNoFailedTrial(t *testing.T) {
	var slow atomic.Bool
	var opening atomic.Pointer[string]
	inWorld(t, 3, 1, func(w *world) {
		w.hangs, w.change = true, beforeOpen(func(replica, _ string) error {
			opening.Store(&replica)
			if slow.Load() {
				time.Sleep(50 * time.Second)
				return errors.New("too late")
			}
			return nil
		})
	}, func(w *world, _ []*replica) {
		next := func() *replica {
			time.Sleep(15 * time.Second)
			return w.named(*opening.Load())
		}
		slow.Store(true)
		w.crash(w.ownerOf(w.names[0]).name, time.Second)
		w.crash(next().name, time.Second)
		paused := next()
		paused.link.set(false)
		killed := next()
		slow.Store(false)
		paused.link.set(true)
		w.crash(killed.name, time.Second)
		time.Sleep(time.Minute)
		if len(w.quarantinedNames()) > 0 || w.total() != 1 {
			w.Errorf("quarantined %v, and %d tenants are open", w.quarantinedNames(), w.total())
		}
	})
}

// The second trial runs on a replica that misses renewals, but keeps its leases.
func TestOverdueReplicaQuarantinesNothing(t *testing.T) {
	var opening atomic.Pointer[string]
	var slow atomic.Bool
	inWorld(t, 3, 1, func(w *world) {
		w.hangs, w.change = true, beforeOpen(func(replica, _ string) error {
			opening.Store(&replica)
			if slow.Load() {
				time.Sleep(50 * time.Second)
				return errors.New("too late")
			}
			return nil
		})
	}, func(w *world, _ []*replica) {
		w.must(fleet.Cordon(w.Context(), w.store, "books", "entry"))
		entry := w.join("entry")
		slow.Store(true)
		for range 2 {
			w.crash(*opening.Load(), 15*time.Second)
		}
		late := w.named(*opening.Load())
		late.link.set(false)
		for end := time.Now().Add(holder.DefaultTTL); len(entry.Status().Replicas) == 4 && time.Now().Before(end); {
			time.Sleep(100 * time.Millisecond)
		}
		if s := entry.Status(); len(s.Quarantined) > 0 || len(s.Replicas) != 3 {
			w.Errorf("the status is %+v", s)
		}
		slow.Store(false)
		late.link.set(true)
		time.Sleep(time.Minute)
	})
}

// A chaos test pauses and kills the owner of a key again and again, shortly after each takeover.
func TestPausesDoNotAddUpToAQuarantine(t *testing.T) {
	const ttl = 2 * time.Second
	inWorld(t, 3, 1, func(w *world) {
		w.hangs = true
		onDemand(fleet.Demand{}, func(c *fleet.Config[*book]) { c.TTL = ttl })(w)
	}, func(w *world, _ []*replica) {
		w.must(fleet.Cordon(w.Context(), w.store, "books", "entry"))
		entry := w.join("entry")
		wake := func() *replica {
			w.must(entry.use(w.names[0], noWork))
			return w.ownerOf(w.names[0])
		}
		for range 10 {
			paused := wake()
			paused.link.set(false)
			time.Sleep(ttl + ttl/4)
			successor := wake()
			paused.link.set(true)
			time.Sleep(ttl / 2)
			w.crash(successor.name, ttl+ttl/4)
			if q := w.quarantinedNames(); len(q) > 0 {
				w.Fatalf("quarantined %v", q)
			}
		}
	})
}
