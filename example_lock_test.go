package tenure_test

import (
	"context"
	"fmt"

	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/lock"
)

// A reportStore refuses a Seal or a Write with a lower token than the highest that it has seen.
type reportStore interface {
	Seal(ctx context.Context, token uint64) error
	Read(ctx context.Context) (string, error)
	Write(ctx context.Context, token uint64, text string) error
}

func addToReport(ctx context.Context, locks *lock.Locks, store reportStore, line string) error {
	ctx, unlock, err := locks.Lock(ctx, "reports/2026-12") // waits for its turn
	if err != nil {
		return err
	}
	defer unlock()
	token, err := lock.Held(ctx) // rises each time the key is locked
	if err != nil {
		return err
	}
	if err := store.Seal(ctx, token); err != nil { // locks out former holders, before the read
		return err
	}
	text, err := store.Read(ctx)
	if err != nil {
		return err
	}
	return store.Write(ctx, token, text+line)
}

type printingStore struct{}

func (printingStore) Read(context.Context) (string, error) { return "a", nil }

func (printingStore) Seal(_ context.Context, token uint64) error {
	_, err := fmt.Println("sealing with token", token)
	return err
}

func (printingStore) Write(_ context.Context, token uint64, text string) error {
	_, err := fmt.Println("writing", text, "with token", token)
	return err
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
	fmt.Println(addToReport(context.Background(), locks, printingStore{}, "b"))
	ctx, stop := context.WithCancel(context.Background())
	fmt.Println(schedule(ctx, locks, func() (scheduler, error) { return fakeScheduler{stop}, nil }))
	// Output:
	// sealing with token 1
	// writing ab with token 1
	// <nil>
	// started
	// shut down
	// context canceled
}
