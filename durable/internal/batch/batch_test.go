package batch

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
)

func TestAbandonedBatchPassesItsLaneOnOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		started, proceed := make(chan []int, 4), map[int]chan struct{}{1: make(chan struct{}), 2: make(chan struct{})}
		b := Batcher[int]{Lanes: 1, Gather: true, Run: func(_ context.Context, calls []int) error {
			started <- calls
			if blocked := proceed[calls[0]]; blocked != nil {
				<-blocked // as a driver that ignores the cancellation
			}
			return nil
		}}
		var callers sync.WaitGroup
		call := func(ctx context.Context, n int, want error) {
			callers.Go(func() {
				if err := b.Do(ctx, n, 0); !errors.Is(err, want) {
					t.Errorf("call %d: got %v, want %v", n, err, want)
				}
			})
		}
		expect := func(want ...int) {
			t.Helper()
			synctest.Wait()
			var got []int
			if len(started) > 0 {
				got = <-started
			}
			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("batch %v has started, want %v", got, want)
			}
		}

		ctx, leave := context.WithCancel(t.Context())
		call(ctx, 1, context.Canceled)
		expect(1)
		call(t.Context(), 2, nil)
		expect()
		leave()
		expect(2)
		call(t.Context(), 3, nil)
		call(t.Context(), 4, nil)
		expect()
		close(proceed[1])
		expect() // batch 2 has the only lane
		close(proceed[2])
		expect(3, 4)
		callers.Wait()
		if b.running != 0 {
			t.Errorf("%d lanes are taken after the last batch", b.running)
		}
	})
}
