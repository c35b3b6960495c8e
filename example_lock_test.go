package tenure_test

import (
	"context"
	"fmt"

	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/lock"
)

func report(ctx context.Context, locks *lock.Locks, write func(ctx context.Context, token uint64) error) error {
	ctx, unlock, err := locks.Lock(ctx, "reports/2026-12") // waits for its turn
	if err != nil {
		return err
	}
	defer unlock()
	token, err := lock.Held(ctx) // rises each time the key is locked
	if err != nil {
		return err
	}
	return write(ctx, token) // ctx ends if the lock is lost
}

// A scheduler is asynq's: *asynq.Scheduler and *asynq.PeriodicTaskManager.
type scheduler interface {
	Start() error
	Shutdown()
}

// schedule runs in every process, and has one of them enqueue the periodic tasks. A
// scheduler can't be started twice, so each term makes a new one.
func schedule(ctx context.Context, locks *lock.Locks, newScheduler func() (scheduler, error)) error {
	return locks.Campaign(ctx, "asynq/scheduler", func(ctx context.Context) error {
		s, err := newScheduler()
		if err != nil {
			return err
		}
		if err := s.Start(); err != nil {
			return err
		}
		defer s.Shutdown()
		<-ctx.Done()
		return ctx.Err()
	})
}

type fakeScheduler struct{ stop context.CancelFunc }

func (s fakeScheduler) Start() error { fmt.Println("started"); s.stop(); return nil }
func (s fakeScheduler) Shutdown()    { fmt.Println("shut down") }

func Example_lock() {
	h, _ := holder.New(holder.Config{Store: holdertest.NewStore(nil), Replica: "worker-1"})
	defer h.Close(context.Background())
	locks := lock.New(h)
	fmt.Println(report(context.Background(), locks, func(_ context.Context, token uint64) error {
		fmt.Println("writing with token", token)
		return nil
	}))
	ctx, stop := context.WithCancel(context.Background())
	fmt.Println(schedule(ctx, locks, func() (scheduler, error) { return fakeScheduler{stop}, nil }))
	// Output:
	// writing with token 1
	// <nil>
	// started
	// shut down
	// context canceled
}
