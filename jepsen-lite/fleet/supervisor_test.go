package fleet

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// A mortal is one replica whose process exits at a given time.
type mortal struct {
	Adapter
	mu      sync.Mutex
	life    time.Duration // of each later process
	status  error
	started time.Time
	exitsAt time.Time
	starts  int
	hangs   bool // its writes never finish
}

func (m *mortal) Start(context.Context, Replica) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.starts++
	m.started, m.exitsAt = time.Now(), time.Now().Add(m.life)
	return nil
}

func (m *mortal) Exited(Replica) (bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !time.Now().Before(m.exitsAt), m.status
}

func (m *mortal) signal(r Replica) error {
	if exited, _ := m.Exited(r); exited {
		return errors.New("no such process")
	}
	return nil
}

func (m *mortal) Kill(_ context.Context, r Replica) error   { return m.signal(r) }
func (m *mortal) Pause(_ context.Context, r Replica) error  { return m.signal(r) }
func (m *mortal) Resume(_ context.Context, r Replica) error { return m.signal(r) }

func (m *mortal) Terminate(context.Context, Replica) error { return nil }

func (m *mortal) Write(ctx context.Context, _ Replica, _ string, _ uint64) (Ack, error) {
	if m.hangs {
		<-ctx.Done()
	}
	return Ack{}, ctx.Err()
}

// exit ends the process now, and sets the life of the next ones.
func (m *mortal) exit(life time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.exitsAt, m.life = time.Now(), life
}

func (m *mortal) count() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.starts
}

// ready succeeds a second after each start.
func (m *mortal) ready(context.Context, Replica) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.started) < time.Second {
		return errors.New("loading")
	}
	return nil
}

// supervised runs a test on a started replica, in virtual time.
func supervised(t *testing.T, status error, test func(*testing.T, *target, *mortal, Replica)) {
	synctest.Test(t, func(t *testing.T) {
		service, r := &mortal{life: time.Hour, status: status}, Replica{Name: "r1", Listen: []string{""}}
		a, _ := testArena(Config{Adapter: service, Ready: service.ready, Timeout: time.Second, Start: time.Minute}, r)
		if err := a.fleet.start(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		a.fleet.formed.Store(true)
		test(t, newTarget(a), service, r)
		a.fleet.unwatch(r)
	})
}

func injectFault(s *target, kind, target string) (heal func()) {
	id := s.NextID()
	s.Record(history.Event{Kind: history.Fault, F: kind, ID: id, Targets: []string{target}})
	return func() { s.Record(history.Event{Kind: history.Heal, ID: id}) }
}

var errStatus = errors.New("exit status 1")

func TestExitBeforeTheFirstFaultEndsTheRun(t *testing.T) {
	supervised(t, errStatus, func(t *testing.T, s *target, service *mortal, _ Replica) {
		service.exit(time.Hour)
		time.Sleep(time.Minute)
		if err := context.Cause(s.fleet.alive); err == nil || !strings.Contains(err.Error(), "r1 exited unexpectedly (exit status 1)") || service.count() != 1 {
			t.Errorf("got %v after %d starts", err, service.count())
		}
	})
}

func TestCommandThatStartsAReplicaInTheBackgroundMayExit(t *testing.T) {
	supervised(t, nil, func(t *testing.T, s *target, service *mortal, _ Replica) {
		service.exit(0)
		time.Sleep(time.Minute)
		injectFault(s, plan.PauseHolder, "r2")
		time.Sleep(time.Minute)
		if err := context.Cause(s.fleet.alive); err != nil || service.count() != 1 {
			t.Errorf("got %v after %d starts", err, service.count())
		}
	})
}

// client-go's own example exits with code 0 when it loses its lease.
func TestExitAfterAFaultIsRestartedAndCounted(t *testing.T) {
	for _, status := range []error{nil, errStatus} {
		supervised(t, status, func(t *testing.T, s *target, service *mortal, r Replica) {
			const exits = 2 * crashLoopExits
			for range exits {
				heal := injectFault(s, plan.PauseHolder, r.Name)
				err := s.fleet.pause(t.Context(), r)
				service.exit(time.Hour)
				err = errors.Join(err, s.fleet.resume(t.Context(), r))
				heal()
				if err = errors.Join(err, s.fleet.awaitReady(t.Context())); err != nil {
					t.Fatal(err)
				}
			}
			s.fleet.unwatch(r)
			noted := slices.DeleteFunc(s.rec.early, func(e history.Event) bool { return e.F != history.Exited })
			if err := context.Cause(s.fleet.alive); err != nil || len(noted) != exits || service.count() != exits+1 {
				t.Errorf("status %v: got %v after %d starts and %d noted exits", status, err, service.count(), len(noted))
			}
		})
	}
}

// A replica may be unable to start while it is cut off, but not afterwards.
func TestCrashLoopEndsTheRun(t *testing.T) {
	for _, life := range []time.Duration{0, 3 * time.Second} {
		supervised(t, errStatus, func(t *testing.T, s *target, service *mortal, _ Replica) {
			heal := injectFault(s, plan.Partition, "r1>db")
			service.exit(life)
			time.Sleep(time.Minute)
			if err := context.Cause(s.fleet.alive); err != nil {
				t.Fatalf("during the partition: %v", err)
			}
			heal()
			s.fleet.awaitSteady(s.fleet.alive)
			if err := context.Cause(s.fleet.alive); err == nil || !strings.Contains(err.Error(), "r1 is in a crash loop") {
				t.Errorf("processes that live for %v: got %v", life, err)
			}
			expectBreach(t, s, "is in a crash loop")
		})
	}
}

func expectBreach(t *testing.T, s *target, problem string) {
	t.Helper()
	breach := func(e history.Event) bool { return e.Kind == history.Breach && strings.Contains(e.Msg, problem) }
	if err := context.Cause(s.fleet.alive); !isConclusion(err) || !slices.ContainsFunc(s.rec.early, breach) {
		t.Errorf("the run has no violation with %q, and ended with %v", problem, err)
	}
}

func TestReplicaThatStaysUnreadyIsAViolation(t *testing.T) {
	supervised(t, errStatus, func(t *testing.T, s *target, _ *mortal, r Replica) {
		injectFault(s, plan.KillHolder, r.Name)()
		err := s.fleet.kill(t.Context(), r)
		s.cfg.Ready = func(context.Context, Replica) error { return errors.New("cannot read the index") }
		if err = errors.Join(err, s.fleet.start(t.Context(), r)); err != nil {
			t.Fatal(err)
		}
		_ = s.fleet.awaitReady(t.Context())
		expectBreach(t, s, "was not ready within 1m0s of its start (cannot read the index)")
	})
}

func TestRestartedReplicaGetsNoRequestUntilItIsReady(t *testing.T) {
	supervised(t, errStatus, func(t *testing.T, s *target, _ *mortal, r Replica) {
		start := time.Now()
		if err := errors.Join(s.fleet.kill(t.Context(), r), s.fleet.start(t.Context(), r)); err != nil {
			t.Fatal(err)
		}
		if _, err := s.workload.write(t.Context(), r, "k"); !errors.Is(err, errNotReady) {
			t.Errorf("a write before it was ready: %v", err)
		}
		err := s.fleet.awaitReady(t.Context())
		if _, refused := s.workload.write(t.Context(), r, "k"); err != nil || refused != nil || time.Since(start) < time.Second {
			t.Errorf("after %v: %v, %v", time.Since(start), err, refused)
		}
	})
}

func TestRequestDoesNotReachTheNextProcess(t *testing.T) {
	supervised(t, errStatus, func(t *testing.T, s *target, service *mortal, r Replica) {
		service.hangs = true
		result := make(chan error)
		go func() {
			_, err := s.workload.write(t.Context(), r, "k")
			result <- err
		}()
		synctest.Wait()
		if err := errors.Join(s.fleet.kill(t.Context(), r), s.fleet.start(t.Context(), r)); err != nil {
			t.Fatal(err)
		}
		if err := <-result; !errors.Is(err, context.Canceled) {
			t.Errorf("a write that was still connecting at the restart: %v", err)
		}
	})
}

// Otherwise a later fault would hit a replica that no longer exists.
func TestStoppedReplicaLeavesAlthoughKeysAreNotServed(t *testing.T) {
	supervised(t, errStatus, func(t *testing.T, s *target, service *mortal, r Replica) {
		service.hangs = true
		s.fleet.replicas = append(s.fleet.replicas, Replica{Name: "r2", Listen: r.Listen})
		s.cfg.Keys = []string{"k"}
		s.cfg.Grace = time.Second
		d := newAimer(s.arena, &plan.Plan{TTL: plan.Duration(time.Second), Available: plan.Duration(time.Second)}).newDeployment(plan.Rollout)
		err := d.leave(t.Context(), r)
		if !errors.As(err, new(*unservedError)) || !slices.Equal(names(s.fleet.replicas), []string{"r2"}) {
			t.Errorf("the fleet is %q, with the error %v", names(s.fleet.replicas), err)
		}
	})
}
