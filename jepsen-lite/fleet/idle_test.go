package fleet

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/jepsen-lite/plan"
)

// A forwarding service sends every request to r1, until r1 has been paused for a TTL. It notes the
// keys of the writes that wait for r1 when it resumes.
type forwarding struct {
	Adapter
	ttl time.Duration

	mu       sync.Mutex
	pausedAt time.Time
	waiting  map[string]bool
	last     map[string]time.Time // of each key's writes before the pause
}

func (f *forwarding) Pause(context.Context, Replica) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.pausedAt = time.Now()
	for key, at := range f.last {
		f.waiting[key] = time.Since(at) < burstTime
	}
	return nil
}

func (f *forwarding) serve(ctx context.Context, r Replica, key string, writes bool) (Ack, error) {
	time.Sleep(time.Millisecond)
	f.mu.Lock()
	pausedAt := f.pausedAt
	blocked := !pausedAt.IsZero() && (r.Name == "r1" || time.Since(pausedAt) < f.ttl)
	if writes {
		f.last[key] = time.Now()
		f.waiting[key] = f.waiting[key] || blocked
	}
	f.mu.Unlock()
	switch {
	case blocked:
		<-ctx.Done()
		return Ack{}, ctx.Err()
	case pausedAt.IsZero():
		return Ack{Epoch: 1, Owner: "r1"}, nil
	}
	return Ack{Epoch: 2, Owner: "r2"}, nil
}

func (f *forwarding) Write(ctx context.Context, r Replica, key string, _ uint64) (Ack, error) {
	return f.serve(ctx, r, key, true)
}

func (f *forwarding) Read(ctx context.Context, r Replica, key string) (Values, error) {
	ack, err := f.serve(ctx, r, key, false)
	return Values{Ack: ack}, err
}

func TestPausedOwnerHasKeysWithoutAWrite(t *testing.T) {
	for scenario, want := range map[string]int{plan.LateWrite: 4, plan.Overlap: 6} {
		synctest.Test(t, func(t *testing.T) {
			service := &forwarding{ttl: time.Second, waiting: make(map[string]bool), last: make(map[string]time.Time)}
			a, q := testArena(Config{Adapter: service, Timeout: 4 * time.Second}, r1, r2)
			q.lists, q.epochs = true, true
			try := testAttempt(a, scenario, service.ttl, time.Minute)
			for i := range 8 {
				try.keys = append(try.keys, fmt.Sprint("k", i))
			}
			try.chooseIdleKeys()
			_, owned, err := try.freeze(t.Context(), true)
			if err == nil {
				owned, err = try.takeOverSome(t.Context(), owned)
			}
			for _, s := range try.streams {
				s.close(0)
			}
			written := 0
			for _, waits := range service.waiting {
				if waits {
					written++
				}
			}
			if err != nil || len(owned) != 8 || written != want {
				t.Errorf("%s: %d keys moved, and %d had a write in flight, want 8 and %d (error %v)", scenario, len(owned), written, want, err)
			}
			time.Sleep(time.Minute) // for the timers of cancelled writes
		})
	}
}

func TestRolloutAlwaysLeavesKeysUnwritten(t *testing.T) {
	d := &deployment{keys: []string{"a", "b", "c", "d"}, impact: new(impact)}
	for ; d.impact.stopped < 3; d.impact.stopped++ {
		if written := d.writtenKeys(); len(written) == len(d.keys) {
			t.Errorf("replica %d gets writes for all keys", d.impact.stopped+1)
		}
	}
}
