package fleet

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// An elusive service replaces files in its shared directory. A pause finds an unfinished
// one only from a given epoch on.
type elusive struct {
	Adapter
	ttl      time.Duration
	caughtIn uint64
	journal  string // a file that exists during a write, or empty
	vanishes bool   // the unfinished file disappears during the pause
	stays    bool   // it remains after the pause
	mu       sync.Mutex
	lease    Ack
	pausedAt map[string]time.Time
}

func (s *elusive) Write(ctx context.Context, r Replica, _ string, _ uint64) (Ack, error) {
	if s.journal != "" {
		if err := os.WriteFile(s.journal, nil, 0o644); err != nil {
			return Ack{}, err
		}
		defer os.Remove(s.journal)
	}
	nemesis.Sleep(ctx, 10*time.Millisecond)
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, paused := s.pausedAt[r.Name]; paused {
		return Ack{}, errors.New("paused")
	}
	if since, paused := s.pausedAt[s.lease.Owner]; paused && time.Since(since) < s.ttl {
		return Ack{}, errors.New("the owner does not respond")
	} else if paused {
		s.lease = Ack{Owner: r.Name, Epoch: s.lease.Epoch + 1}
		if s.vanishes {
			return s.lease, os.RemoveAll(filepath.Join(r.Shared, "unfinished"))
		}
	}
	return s.lease, nil
}

func (s *elusive) Pause(_ context.Context, r Replica) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pausedAt[r.Name] = time.Now()
	if s.lease.Epoch >= s.caughtIn {
		return os.WriteFile(filepath.Join(r.Shared, "unfinished"), nil, 0o644)
	}
	return os.Chtimes(r.Shared, time.Now(), time.Now())
}

func (s *elusive) Resume(_ context.Context, r Replica) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pausedAt, r.Name)
	if s.stays {
		return nil
	}
	return os.RemoveAll(filepath.Join(r.Shared, "unfinished"))
}

func TestFailedHoldIsRetried(t *testing.T) {
	for name, c := range map[string]struct {
		caughtIn                uint64 // each try raises the epoch by 2
		tries                   int
		achieved                bool
		sqlite, vanishes, stays bool
	}{
		"held in the first try":     {caughtIn: 1, tries: 1, achieved: true},
		"held in the third try":     {caughtIn: 5, tries: 3, achieved: true},
		"never held":                {caughtIn: 100, tries: 1 + extraLateWrites},
		"gone before the takeover":  {caughtIn: 1, tries: 1 + extraLateWrites, vanishes: true},
		"not finished by the owner": {caughtIn: 1, tries: 1 + extraLateWrites, stays: true},
		"no way applies to SQLite":  {caughtIn: 100, tries: 1, achieved: true, sqlite: true},
	} {
		t.Run(name, func(t *testing.T) {
			shared := t.TempDir()
			if err := os.WriteFile(filepath.Join(shared, "k"), []byte("data"), 0o644); err != nil {
				t.Fatal(err)
			}
			synctest.Test(t, func(t *testing.T) {
				service := &elusive{ttl: time.Second, caughtIn: c.caughtIn, vanishes: c.vanishes, stays: c.stays, lease: Ack{Owner: "r1", Epoch: 1}, pausedAt: make(map[string]time.Time)}
				if c.sqlite {
					service.journal = filepath.Join(shared, "k-journal")
				}
				a, q := testArena(Config{Adapter: service, Keys: []string{"k"}, Timeout: time.Minute},
					Replica{Name: "r1", Shared: shared, Listen: []string{""}}, Replica{Name: "r2", Shared: shared, Listen: []string{""}})
				a.kinds = []string{plan.PauseHolder}
				q.epochs = true
				p := &plan.Plan{TTL: plan.Duration(service.ttl), Available: plan.Duration(time.Minute), Aimed: []string{plan.LateWrite}}
				if err := a.aim(t.Context(), p); err != nil {
					t.Fatal(err)
				}
				notes := make(map[string][]string)
				for _, e := range a.rec.early {
					notes[e.F] = append(notes[e.F], e.Msg)
				}
				// A run is unknown if a scenario that its plan requires is not achieved.
				achieved := slices.Contains(notes[history.Achieved], plan.LateWrite)
				reasons := strings.Join(notes[history.NotAchieved], "; ")
				if tries := len(notes[history.TakenOver]); tries != c.tries || achieved != c.achieved {
					t.Errorf("achieved is %t after %d tries, want %t after %d: %s", achieved, tries, c.achieved, c.tries, reasons)
				}
				if strings.Contains(reasons, "no write was held") == c.achieved {
					t.Errorf("achieved is %t, but the reasons are %q", achieved, reasons)
				}
				if untested := notes[history.Untested]; (len(untested) > 0) != c.sqlite {
					t.Errorf("noted as untested: %q", untested)
				}
				if len(service.pausedAt) > 0 {
					t.Errorf("still paused: %v", service.pausedAt)
				}
			})
		})
	}
}
