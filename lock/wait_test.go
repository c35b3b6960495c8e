package lock_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/lock"
)

func newHolder(t *testing.T, store tenure.Store, log hclog.Logger) *holder.Holder {
	t.Helper()
	h, err := holder.New(holder.Config{Store: store, Replica: "r", Clock: tenure.MonotonicClock(), Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = h.Close(context.Background()) }) // the store may be unreachable
	return h
}

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) logger() hclog.Logger { return hclog.New(&hclog.LoggerOptions{Output: b}) }

func (b *logBuffer) find(pattern string) []string {
	synctest.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	return regexp.MustCompile(pattern).FindAllString(b.text.String(), -1)
}

func (b *logBuffer) expect(t *testing.T, count int, pattern string) {
	t.Helper()
	if got := len(b.find(pattern)); got != count {
		t.Errorf("%d lines match %q, want %d: %q", got, pattern, count, b.find(".+"))
	}
}

func TestWaitAtMost(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		locks := process()
		for _, limit := range []time.Duration{-1, 0, time.Microsecond, 2 * time.Second} {
			ctx, unlock := mustLock(t.Context(), t, locks, "export", lock.WaitAtMost(limit))
			start := time.Now()
			_, _, err := process().Lock(t.Context(), "export", lock.WaitAtMost(limit))
			if !errors.Is(err, tenure.ErrHeld) || errors.Is(err, tenure.ErrUnavailable) || time.Since(start) != max(limit, 0) {
				t.Errorf("limit %v: after %v: %v", limit, time.Since(start), err)
			}
			time.Sleep(time.Minute)
			if ctx.Err() != nil {
				t.Errorf("limit %v has cancelled the work", limit)
			}
			unlock()
		}

		ctx := t.Context()
		_, unlockFirst := mustLock(ctx, t, process(), "export")
		time.AfterFunc(time.Millisecond, unlockFirst)
		start := time.Now()
		ctx, unlock, err := locks.Lock(ctx, "export", lock.WaitAtMost(2*time.Second))
		if err != nil || ctx.Err() != nil || time.Since(start) != time.Millisecond {
			t.Errorf("a turn within the limit came after %v: %v", time.Since(start), err)
		}
		unlock()

		store.SetReachable(false)
		start = time.Now()
		_, _, err = locks.TryLock(t.Context(), "export", lock.WaitAtMost(time.Second))
		if !errors.Is(err, tenure.ErrUnavailable) || errors.Is(err, tenure.ErrHeld) || time.Since(start) != time.Second {
			t.Errorf("without a cluster, after %v: %v", time.Since(start), err)
		}
	})
}

// A slowStore delays its responses to acquires.
type slowStore struct {
	tenure.Store
	delay time.Duration
}

func (s slowStore) Acquire(ctx context.Context, req tenure.AcquireRequest) []tenure.Result {
	results := s.Store.Acquire(ctx, req)
	select {
	case <-time.After(s.delay):
		return results
	case <-ctx.Done():
		return []tenure.Result{{Err: &tenure.UnavailableError{MaybeApplied: true, Err: ctx.Err()}}}
	}
}

func TestTimeoutMatchesHeldWithSlowResponses(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		mustLock(t.Context(), t, process(), "k")
		for delay, missesDeadline := range map[time.Duration]bool{2 * time.Millisecond: false, 300 * time.Millisecond: true} {
			locks := lock.New(newHolder(t, slowStore{store, delay}, nil))
			for range 100 {
				_, _, err := locks.Lock(t.Context(), "k", lock.WaitAtMost(2*time.Second))
				if !errors.Is(err, tenure.ErrHeld) || !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, tenure.ErrUnavailable) != missesDeadline {
					t.Fatalf("with responses after %v: %v", delay, err)
				}
			}
		}
	})
}

func TestLongWaitNamesTheOwner(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		_, unlock := mustLock(t.Context(), t, process(), "k")
		owner := store.Get("k").Record.Owner
		var log logBuffer
		time.AfterFunc(10*time.Minute, unlock)
		mustLock(t.Context(), t, lock.New(newHolder(t, store, log.logger())), "k")
		time.Sleep(10 * time.Minute)
		log.expect(t, 4, `WARN.*held key: key=k .*owner=`+owner)
		if got := log.find(`\d+m0s`); !slices.Equal(got, []string{"1m0s", "2m0s", "4m0s", "8m0s"}) {
			t.Errorf("logged after %v", got)
		}
	})
}

func TestStandbyWarnsOnlyOfAnOutage(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		mustLock(t.Context(), t, process(), "leader")
		mustLock(t.Context(), t, process(), "lease")
		var log logBuffer
		h := newHolder(t, store, log.logger())
		go lock.New(h).Campaign(t.Context(), "leader", nil)
		go h.AcquireWait(t.Context(), "lease")
		time.Sleep(20 * time.Minute)
		log.expect(t, 0, "WARN")
		log.expect(t, 10, "INFO.*held key")
		store.SetReachable(false)
		time.Sleep(25 * time.Second)
		log.expect(t, 2, "WARN.*for the cluster: key=lea.*unreachable")
	})
}

type refusingNetwork struct{ client.Network }

func (refusingNetwork) Dial(context.Context, string) (net.Conn, error) {
	return nil, errors.New("connection refused")
}

func TestUnreachableClusterIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, err := client.Dial(client.Config{Addrs: []string{"127.0.0.1:1"}, Network: refusingNetwork{}})
		if err != nil {
			t.Fatal(err)
		}
		defer cluster.Close()
		for _, store := range []tenure.Store{cluster, struct{ tenure.Store }{cluster}} {
			var log logBuffer
			locks := lock.New(newHolder(t, store, log.logger()))
			go locks.Lock(t.Context(), "a")
			go locks.TryLock(t.Context(), "b")
			go locks.Lock(t.Context(), "returned", lock.WaitAtMost(12*time.Second))
			time.Sleep(15 * time.Second)
			log.expect(t, 2, "WARN.*key=[ab] .*connection refused")
			time.Sleep(5 * time.Minute)
			log.expect(t, 6, "WARN")
		}
	})
}

func TestManyWaitersDoNotFloodTheLog(t *testing.T) {
	for keys, lines := range map[int]int{1: 2, 2: 4, 500: 12} {
		inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
			owner := process()
			for i := range keys {
				mustLock(t.Context(), t, owner, fmt.Sprint(i))
			}
			var log logBuffer
			locks := lock.New(newHolder(t, store, log.logger()))
			for i := range longtest.Draws(10_000, 1000) {
				go locks.Lock(t.Context(), fmt.Sprint(i%keys))
			}
			time.Sleep(3 * time.Minute)
			log.expect(t, lines, "WARN")
		})
	}
}
