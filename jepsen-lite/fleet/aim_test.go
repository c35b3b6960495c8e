package fleet

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/jepsen-lite/plan"
)

// Without epochs, a stall does not show that a partition has hit the owner.
func TestStallIsNoProofOfOwnership(t *testing.T) {
	const ttl = 2 * time.Second
	for name, c := range map[string]struct {
		scenario  string
		stall     time.Duration
		exclusive bool
		doubtful  bool
	}{
		"a partition":                       {scenario: plan.LateRenewal, stall: ttl, doubtful: true},
		"a partition of the only responder": {scenario: plan.LateRenewal, stall: ttl / 4, exclusive: true},
		"a crash with a short stall":        {scenario: plan.Crash, stall: ttl / 4, doubtful: true},
		"a crash with a long stall":         {scenario: plan.Crash, stall: ttl},
	} {
		synctest.Test(t, func(t *testing.T) {
			arena, service := testArena(Config{Adapter: lateSuccessor{takeover: time.Now().Add(c.stall)}, Timeout: ttl}, r1, r2)
			service.exclusive = c.exclusive
			arena.rec.owners["k"] = "r1"
			try := testAttempt(arena, c.scenario, ttl, 0, "k")
			try.noteEpochs()
			if err := try.takeOver(t.Context(), try.keys, 2*ttl); err != nil || try.doubtful != c.doubtful {
				t.Errorf("%s: doubtful is %t, want %t (error %v)", name, try.doubtful, c.doubtful, err)
			}
		})
	}
}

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
		arena, service := testArena(Config{Adapter: lateSuccessor{takeover: time.Now().Add(3 * ttl)}, Timeout: ttl}, r1, r2)
		service.epochs = true
		try := testAttempt(arena, "", ttl, 8*ttl)
		try.before = map[string]uint64{"held": 1, "slow": 1}
		moved, err := try.takeOverSome(t.Context(), []string{"held", "slow"})
		if err != nil || !slices.Contains(moved, "held") {
			t.Errorf("the keys %q moved, with the error %v", moved, err)
		}
	})
}

// A partialSuccessor never serves the key "delayed".
type partialSuccessor struct{ lateSuccessor }

func (s partialSuccessor) Write(ctx context.Context, r Replica, key string, value uint64) (Ack, error) {
	if key == "delayed" {
		return Ack{}, ErrRefused
	}
	return s.lateSuccessor.Write(ctx, r, key, value)
}

func (partialSuccessor) Read(context.Context, Replica, string) (Values, error) {
	return Values{}, ErrRefused
}

// After several crashes, a service may reopen some keys only after a delay.
func TestOneTakeoverCompletesALateRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = time.Second
		arena, service := testArena(Config{Adapter: partialSuccessor{lateSuccessor{takeover: time.Now().Add(ttl)}}, Timeout: ttl}, r1, r2)
		service.epochs = true
		try := testAttempt(arena, plan.LateRenewal, ttl, 8*ttl, "prompt", "delayed")
		if err := errors.Join(try.lateRenewal(t.Context()), try.finish(t.Context())); err != nil {
			t.Error(err)
		}
	})
}
