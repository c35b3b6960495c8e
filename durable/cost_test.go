package durable_test

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

const roundTrip = 30 * time.Millisecond

// A remote is a backend whose calls are counted, and take effect halfway through a round trip.
type remote struct {
	durable.Backend
	requests atomic.Int64
	fault    atomic.Pointer[faultFunc]
}

// A faultFunc replaces a call, such as "Head" or "Put log-1-0".
type faultFunc func(ctx context.Context, name string, call func() error) error

func newRemote() *remote { return &remote{Backend: memory()} }

func (r *remote) inject(f faultFunc) { r.fault.Store(&f) }
func (r *remote) heal()              { r.fault.Store(nil) }

func wait(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *remote) do(ctx context.Context, name string, call func(context.Context) error) error {
	r.requests.Add(1)
	time.Sleep(roundTrip / 2)
	defer time.Sleep(roundTrip / 2)
	if f := r.fault.Load(); f != nil {
		return (*f)(ctx, name, func() error { return call(context.WithoutCancel(ctx)) })
	}
	return call(ctx)
}

func (r *remote) Head(ctx context.Context, id string) (data []byte, version string, err error) {
	err = r.do(ctx, "Head", func(ctx context.Context) (err error) { data, version, err = r.Backend.Head(ctx, id); return err })
	return data, version, err
}

func (r *remote) Swap(ctx context.Context, id, old string, data []byte) (version string, err error) {
	err = r.do(ctx, "Swap", func(ctx context.Context) (err error) { version, err = r.Backend.Swap(ctx, id, old, data); return err })
	return version, err
}

func (r *remote) Put(ctx context.Context, id, name string, data []byte) error {
	return r.do(ctx, "Put "+name, func(ctx context.Context) error { return r.Backend.Put(ctx, id, name, data) })
}

func (r *remote) Get(ctx context.Context, id, name string) (data []byte, err error) {
	err = r.do(ctx, "Get "+name, func(ctx context.Context) (err error) { data, err = r.Backend.Get(ctx, id, name); return err })
	return data, err
}

func (r *remote) Delete(ctx context.Context, id string, names []string) error {
	return r.do(ctx, "Delete", func(ctx context.Context) error { return r.Backend.Delete(ctx, id, names) })
}

func (r *remote) List(ctx context.Context, id string) iter.Seq2[string, error] {
	if err := r.do(ctx, "List", func(context.Context) error { return nil }); err != nil {
		return func(yield func(string, error) bool) { yield("", err) }
	}
	return r.Backend.List(ctx, id)
}

func (r *remote) measure(operation func()) (requests, roundTrips int) {
	before, start := r.requests.Load(), time.Now()
	operation()
	return int(r.requests.Load() - before), int(time.Since(start) / roundTrip)
}

func mustOpen(t *testing.T, store *durable.Store, epoch uint64, options durable.Options) *durable.Log {
	t.Helper()
	log, err := store.Open(t.Context(), "k", scenario.Lease(t, epoch), options)
	must(t, err)
	return log
}

func repeat(n int) []string { return slices.Repeat([]string{"x"}, n) }

func together(n int, call func()) {
	var calls sync.WaitGroup
	for range n {
		calls.Go(call)
	}
	calls.Wait()
}

func readNothing(uint64) error { return nil }

func TestWakeCostIsIndependentOfHistory(t *testing.T) {
	for _, history := range []struct{ tenures, writes int }{{2, 100}, {2, 255}, {2, 262}, {2, 263}, {4, 7}, {40, 1}} {
		t.Run(fmt.Sprintf("%dx%d", history.tenures, history.writes), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newRemote()
				store := durable.New(b)
				for i := range history.tenures + 1 {
					var log *durable.Log
					var state scenario.State
					requests, roundTrips := b.measure(func() { log = mustOpen(t, store, uint64(i+1), withSnapshots(&state)) })
					if i > 0 && (requests > 14 || roundTrips > 7) || len(state) != i*history.writes {
						t.Errorf("wake %d read %d records in %d requests and %d round trips", i, len(state), requests, roundTrips)
					}
					add(t, log, repeat(history.writes)...)
					must(t, log.Close())
					time.Sleep(time.Second)
				}
			})
		})
	}
}

func TestSlowReadsOfAReplayOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		log, _ := open(t, b, 1)
		add(t, log, repeat(255)...)
		if _, roundTrips := b.measure(func() { wantRecords(t, b, 2, repeat(255)...) }); roundTrips > 15 {
			t.Errorf("a replay of 255 batches took %d round trips", roundTrips)
		}
		b.inject(func(_ context.Context, name string, call func() error) error {
			if name == "Get log-1-20" || name == "Get log-1-30" || name == "Get log-1-40" {
				time.Sleep(time.Second)
			}
			return call()
		})
		start := time.Now()
		wantRecords(t, b, 3, repeat(255)...)
		if time.Since(start) > 2*time.Second {
			t.Errorf("three reads of 1 s made the replay take %v", time.Since(start))
		}
	})
}

func TestConcurrentReadsShareChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		log, _ := open(t, b, 1)
		requests, roundTrips := b.measure(func() {
			together(1000, func() { wantError(t, log.Read(t.Context(), readNothing), nil) })
		})
		if requests > 4 || roundTrips > 2 {
			t.Errorf("1,000 reads took %d requests and %d round trips", requests, roundTrips)
		}
	})
}

func TestReadJoinsNoRunningCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		log, _ := open(t, b, 1)
		go func() { wantError(t, log.Check(t.Context()), nil) }()
		time.Sleep(roundTrip * 2 / 3) // it has read the head
		open(t, b.Backend, 2)
		wantError(t, log.Read(t.Context(), readNothing), durable.ErrSealed)
	})
}

func TestCancelledReadFailsNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, _ := open(t, newRemote(), 1)
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		for range 2 {
			go func() { wantError(t, log.Check(ctx), context.DeadlineExceeded) }()
			synctest.Wait()
		}
		must(t, log.Check(t.Context()))
	})
}

// Some drivers ignore a cancellation until a dead connection times out.
func TestHungCheckBlocksNoLaterOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		log, _ := open(t, b, 1)
		check := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return log.Check(ctx)
		}
		b.inject(func(context.Context, string, func() error) error { time.Sleep(time.Minute); return errDisk })
		wantError(t, check(), context.DeadlineExceeded)
		b.heal()
		wantError(t, check(), nil)
		time.Sleep(time.Minute)
	})
}

func TestLocalReadsTrustTheGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, lease, options := newRemote(), scenario.Lease(t, 1), newOptions()
		options.LocalReads = true
		log, err := durable.New(b).Open(t.Context(), "k", lease, options)
		must(t, err)
		if requests, _ := b.measure(func() { must(t, log.Read(t.Context(), readNothing)); must(t, log.Check(t.Context())) }); requests > 0 {
			t.Errorf("local reads made %d requests", requests)
		}
		wantError(t, log.Read(t.Context(), func(uint64) error { return lease.Release(t.Context()) }), tenure.ErrFenced)
		wantError(t, log.Check(t.Context()), tenure.ErrFenced)

		log = mustOpen(t, durable.New(b), 2, options)
		open(t, b, 3)
		wantError(t, errorOf(log.Append(t.Context(), nil)), durable.ErrSealed)
		wantError(t, log.Read(t.Context(), readNothing), durable.ErrSealed)
	})
}

func TestAbandonedAppendsAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		log, state := open(t, b, 1)
		ctx, cancel := context.WithTimeout(t.Context(), roundTrip)
		defer cancel()
		record := make([]byte, 64<<10)
		together(2000, func() { wantError(t, errorOf(log.Append(ctx, record)), context.DeadlineExceeded) })
		must(t, log.Close())
		if len(*state) > 64 {
			t.Errorf("%d records were written, more than the batch that had begun", len(*state))
		}
	})
}

// The log takes a batch of 4 MiB in 0.5 s. Clients send 12 MiB per second and leave after 2 s.
func TestOverloadedLogKeepsAcknowledging(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		store := durable.New(b)
		log := mustOpen(t, store, 1, durable.Options{Create: true, Apply: func(uint64, []byte) error { return nil }})
		b.inject(func(ctx context.Context, name string, call func() error) error {
			if strings.HasPrefix(name, "Put") {
				return wait(ctx, 500*time.Millisecond-2*roundTrip)
			}
			return call()
		})
		var acknowledged atomic.Int32
		var clients sync.WaitGroup
		record := make([]byte, 1<<20-4)
		for i := range 12 * 15 {
			clients.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				if _, err := log.Append(ctx, record); err == nil && i >= 12*10 {
					acknowledged.Add(1)
				}
			})
			time.Sleep(time.Second / 12)
		}
		clients.Wait()
		must(t, log.Close())
		if n := acknowledged.Load(); n < 30 {
			t.Errorf("%d appends of the last 5 s succeeded; the log can take 40", n)
		}
		wantMetrics(t, store, "tenure_store_queued_appends 0")
	})
}

// The guide's table of costs has these counts. S3 charges for a listing as for a write.
func TestCostsInTheGuide(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		store := durable.New(b)
		must(t, store.Erase(t.Context(), "other", scenario.Lease(t, 1))) // creates the store's identity
		var writes, deletes atomic.Int64
		b.inject(func(_ context.Context, name string, call func() error) error {
			if name == "Delete" {
				deletes.Add(1)
			} else if name != "Head" && !strings.HasPrefix(name, "Get") {
				writes.Add(1)
			}
			return call()
		})
		want := func(name string, cost [3]int, operation func()) {
			t.Helper()
			writes.Store(0)
			deletes.Store(0)
			requests, roundTrips := b.measure(operation)
			if got := [3]int{requests - int(writes.Load()+deletes.Load()), int(writes.Load()), roundTrips}; got != cost {
				t.Errorf("%s: got reads, writes and round trips %v, want %v", name, got, cost)
			}
		}
		var log *durable.Log
		epoch := uint64(0)
		wake := func() { epoch++; log = mustOpen(t, store, epoch, withSnapshots(new(scenario.State))) }
		want("create", [3]int{5, 3, 5}, wake)
		want("append", [3]int{1, 1, 2}, func() { add(t, log, "x") })
		want("read", [3]int{1, 0, 1}, func() { must(t, log.Read(t.Context(), readNothing)) })
		add(t, log, repeat(6)...)
		want("checkpoint", [3]int{1, 4, 6}, func() { must(t, log.Close()) })
		wake()
		add(t, log, repeat(6)...)
		want("close", [3]int{}, func() { must(t, log.Close()) })
		want("wake after a sleep", [3]int{11, 3, 6}, wake)
		add(t, log, repeat(249)...)
		want("wake after a crash", [3]int{260, 3, 14}, wake)
	})
}
