package fleet

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// A lateSuccessor serves the key "slow" from its old owner, and other keys only after a takeover.
type lateSuccessor struct {
	Adapter
	takeover time.Time
}

func (s lateSuccessor) Write(_ context.Context, _ Replica, key string, _ uint64) (Ack, error) {
	switch {
	case key == "slow":
		return Ack{Epoch: 1}, nil
	case time.Now().Before(s.takeover):
		return Ack{}, ErrRefused
	}
	return Ack{Epoch: 2}, nil
}

// On a busy machine, a key of a running replica can look stalled. Its response must not
// shorten the wait for the keys of the paused one.
func TestSlowKeyIsNoTakeover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = time.Second
		arena := &Arena{rec: newRecorder(), values: newCounter(), epochs: true}
		arena.cfg.Adapter, arena.cfg.Timeout, arena.cfg.Logf = lateSuccessor{takeover: time.Now().Add(3 * ttl)}, ttl, t.Logf
		try := &attempt{
			aimer:  &aimer{target: newTarget(arena), ttl: ttl, limit: 8 * ttl},
			victim: Replica{Name: "r1"},
			others: []Replica{{Name: "r2"}},
			before: map[string]uint64{"held": 1, "slow": 1},
		}
		moved, err := try.takeOverSome(t.Context(), []string{"held", "slow"})
		if err != nil || !slices.Contains(moved, "held") {
			t.Errorf("the keys %q moved, with the error %v", moved, err)
		}
	})
}
