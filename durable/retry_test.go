package durable_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

func wantMetrics(t *testing.T, store *durable.Store, lines ...string) {
	t.Helper()
	var text strings.Builder
	must(t, store.WriteMetrics(&text))
	for _, line := range lines {
		if !strings.Contains(text.String(), "\n"+line+"\n") {
			t.Errorf("the metrics lack %q", line)
		}
	}
}

// failing fails the calls whose name starts with prefix.
func failing(prefix string, err error) faultFunc {
	return func(_ context.Context, name string, call func() error) error {
		if strings.HasPrefix(name, prefix) {
			return err
		}
		return call()
	}
}

// One call in ten fails before it takes effect, fails afterwards, or hangs.
func TestFlakyBackendFailsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		b, random, hung := newRemote(), rand.New(rand.NewPCG(1, 1)), time.Time{}
		b.inject(func(ctx context.Context, _ string, call func() error) error {
			mu.Lock()
			n := random.IntN(30)
			hang := n == 2 && time.Since(hung) > 20*time.Second
			if hang {
				hung = time.Now()
			}
			mu.Unlock()
			switch {
			case n == 1:
				_ = call()
				fallthrough
			case n == 0:
				return errDisk
			case hang:
				return wait(ctx, time.Hour)
			}
			return call()
		})
		history := scenario.New(t)
		for epoch := range uint64(60) {
			must(t, history.Run(b, epoch+1, []string{"oaaaaaaaaaaaa", "oaacaa", "oas", "oaa", "e"}[epoch%5]))
		}
		history.Verify(b)
	})
}

func TestHungSnapshotReadIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, history := newRemote(), scenario.New(t)
		must(t, history.Run(b, 1, "oaac"))
		var hung sync.Once
		hangs := 0
		b.inject(func(ctx context.Context, name string, call func() error) (err error) {
			if strings.HasPrefix(name, "Get snap-") {
				hung.Do(func() { hangs, err = 1, wait(ctx, time.Hour) })
			}
			if err != nil {
				return err
			}
			return call()
		})
		must(t, history.Run(b, 2, "oa"))
		if hangs != 1 {
			t.Error("no read hung")
		}
	})
}

func TestRestartOfTheBackendBreaksNoLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		store := durable.New(b)
		log := mustOpen(t, store, 1, newOptions())
		for range 2 { // the second is long after the first
			b.inject(failing("", syscall.ECONNREFUSED))
			time.AfterFunc(2*time.Second, b.heal)
			start := time.Now()
			var calls sync.WaitGroup
			calls.Go(func() { wantError(t, log.Read(t.Context(), readNothing), nil) })
			calls.Go(func() { wantError(t, errorOf(log.Append(t.Context(), []byte("x"))), nil) })
			time.Sleep(time.Second)
			if status := store.Status(); !errors.Is(status.Err, syscall.ECONNREFUSED) || status.Since.Sub(start) > roundTrip {
				t.Errorf("the status is %+v", status)
			}
			wantMetrics(t, store, "tenure_store_failing 1")
			calls.Wait()
			if took := time.Since(start); took > 2500*time.Millisecond {
				t.Errorf("the calls took %v", took)
			}
			wantMetrics(t, store, "tenure_store_failing 0", "tenure_store_broken_logs_total 0")
			time.Sleep(time.Minute)
		}
		wantRecords(t, b, 2, "x", "x")
	})
}

func TestLongOutageFailsFast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		log, _ := open(t, b, 1)
		b.inject(failing("", errDisk))
		wantError(t, log.Check(t.Context()), tenure.ErrUnavailable)
		if requests, _ := b.measure(func() { wantError(t, log.Check(t.Context()), errDisk) }); requests != 1 {
			t.Errorf("a read after 10 s of errors made %d requests", requests)
		}
		b.heal()
		must(t, log.Check(t.Context()))
	})
}

func TestEveryCallHasADeadline(t *testing.T) {
	for _, method := range []string{"Head", "Swap", "List", "Get", "Put"} {
		synctest.Test(t, func(t *testing.T) {
			b := newRemote()
			open(t, b, 1)
			b.inject(func(ctx context.Context, name string, call func() error) error {
				if strings.HasPrefix(name, method) {
					return wait(ctx, time.Hour)
				}
				return call()
			})
			start := time.Now()
			log, err := tryOpen(t, b, 2, newOptions())
			if err == nil {
				_, err = log.Append(t.Context(), nil)
			}
			wantError(t, err, context.DeadlineExceeded)
			if time.Since(start) > 2*time.Minute {
				t.Errorf("a hung %s took %v", method, time.Since(start))
			}
		})
	}
}

func TestSlowBackendStillWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		b.inject(func(ctx context.Context, _ string, call func() error) error {
			if err := wait(ctx, 12*time.Second); err != nil {
				return err
			}
			return call()
		})
		history := scenario.New(t)
		must(t, history.Run(b, 1, "oac"))
		must(t, history.Run(b, 2, "oa"))
	})
}

// Some object stores accept one write per second to an object.
func TestThrottledHeadWritesSucceed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, last := newRemote(), time.Time{}
		open(t, b, 1)
		b.inject(func(_ context.Context, name string, call func() error) error {
			if name == "Swap" && time.Since(last) < time.Second {
				return errors.New("429 Too Many Requests")
			} else if name == "Swap" {
				last = time.Now()
			}
			return call()
		})
		must(t, scenario.New(t).Run(b, 2, "oac"))
		open(t, b, 2)
	})
}

func TestFullDiskIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		store := durable.New(b)
		log := mustOpen(t, store, 1, newOptions())
		add(t, log, "a", "b")
		b.inject(failing("Put", syscall.ENOSPC))
		wantError(t, errorOf(log.Append(t.Context(), nil)), syscall.ENOSPC)
		wantMetrics(t, store, `tenure_store_errors_total{operation="put"} 1`, "tenure_store_broken_logs_total 1", "tenure_store_backlog_records 2")
		wantError(t, log.Close(), durable.ErrBroken)
		wantMetrics(t, store, "tenure_store_backlog_records 0")
		must(t, mustOpen(t, store, 2, newOptions()).Read(t.Context(), readNothing))
		wantError(t, store.Status().Err, syscall.ENOSPC) // successful reads do not hide it
	})
}

// A failover drops the connections of running writes too, and no idle one may reveal that.
func TestHungLargeWriteIsRepeatedEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		log, _ := open(t, b, 1)
		// write appends a large record, whose attempts take the given times.
		write := func(limit time.Duration, attempts ...time.Duration) {
			t.Helper()
			b.inject(func(ctx context.Context, name string, call func() error) error {
				if strings.HasPrefix(name, "Put") && len(attempts) > 0 {
					err := wait(ctx, attempts[0])
					attempts = attempts[1:]
					if err != nil {
						return err
					}
				}
				return call()
			})
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			must(t, errorOf(log.Append(ctx, make([]byte, 100<<10))))
		}
		write(10*time.Second, time.Hour)
		for range 5 { // a backend that stays slow loses no further attempt
			write(26*time.Second, 25*time.Second, time.Hour)
		}
		time.Sleep(time.Minute)
		write(10*time.Second, time.Hour)
	})
}
