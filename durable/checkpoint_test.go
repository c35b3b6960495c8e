package durable_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

var errFinal = fmt.Errorf("injected error: %w", context.Canceled) // not retried

func wantParts(t *testing.T, b *remote, want int) {
	t.Helper()
	parts := slices.DeleteFunc(scenario.Objects(t, b.Backend, "k"), func(name string) bool { return !strings.HasPrefix(name, "snap-") })
	if len(parts) != want {
		t.Errorf("the store has the snapshot parts %v, want %d", parts, want)
	}
}

// padded adds one part of white space before a snapshot.
func padded(r io.Reader) io.Reader {
	return io.MultiReader(bytes.NewReader(bytes.Repeat([]byte{' '}, 4<<20)), r)
}

type readFunc func([]byte) (int, error)

func (f readFunc) Read(p []byte) (int, error) { return f(p) }

func TestFailedAutomaticCheckpointIsOnlyReported(t *testing.T) {
	for name, fault := range map[string]func() (io.Reader, error){
		"error":        func() (io.Reader, error) { return nil, errDisk },
		"nil":          func() (io.Reader, error) { return nil, nil },
		"panic":        func() (io.Reader, error) { panic("bug") },
		"reader error": func() (io.Reader, error) { return padded(iotest.ErrReader(errDisk)), nil },
		"reader panic": func() (io.Reader, error) { return padded(readFunc(func([]byte) (int, error) { panic("bug") })), nil },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b, options := newRemote(), newOptions()
				options.Snapshot = fault
				store := durable.New(b)
				log := mustOpen(t, store, 1, options)
				add(t, log, repeat(300)...)
				wantMetrics(t, store, "tenure_store_checkpoint_failures_total 1", "tenure_store_backlog_records 300")
				if err := store.Status().CheckpointErr; !strings.Contains(fmt.Sprint(err), `"k"`) {
					t.Errorf("the status has the checkpoint error %v", err)
				}
				if err := log.Close(); err == nil || errors.Is(err, durable.ErrBroken) {
					t.Errorf("Close returned %v", err)
				}
				wantParts(t, b, 0)
				wantRecords(t, b, 2, repeat(300)...)
			})
		})
	}
}

func TestAutomaticCheckpointIsTriedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		store := durable.New(b)
		log := mustOpen(t, store, 1, withSnapshots(new(scenario.State)))
		b.inject(failing("Put snap", errFinal))
		add(t, log, repeat(300)...)
		b.heal()
		add(t, log, repeat(230)...)
		wantMetrics(t, store, "tenure_store_checkpoint_failures_total 1", "tenure_store_checkpoints_total 1")
		must(t, log.Close())
		time.Sleep(time.Second)
	})
}

func TestFailingSnapshotOutlastsTheRunLimit(t *testing.T) {
	b, options := memory(), newOptions()
	want := durable.WriteRuns(t, b, "k", 1000)
	options.Snapshot = func() (io.Reader, error) { return nil, errDisk }
	add(t, mustOpen(t, durable.New(b), 1001, options), "x")
	wantRecords(t, b, 1002, append(want, "x")...)
}

func TestFailedCheckpointsLeaveAtMostOneUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		log, state := open(t, b, 1)
		add(t, log, "a")
		b.inject(failing("Delete", errFinal))
		for range 3 {
			if log.Checkpoint(t.Context(), 1, padded(iotest.ErrReader(errDisk))) == nil {
				t.Error("the checkpoint succeeded")
			}
		}
		wantParts(t, b, 1)
		b.heal()
		must(t, log.Checkpoint(t.Context(), 1, state.Snapshot()))
		wantParts(t, b, 1)

		ctx, cancel := context.WithCancel(t.Context())
		wantError(t, log.Checkpoint(ctx, 1, padded(readFunc(func([]byte) (int, error) { cancel(); return 1, io.EOF }))), context.Canceled)
		wantParts(t, b, 1)

		b.inject(failing("Delete", errFinal)) // as if the owner crashed
		wantError(t, log.Checkpoint(t.Context(), 1, padded(iotest.ErrReader(errDisk))), errDisk)
		b.heal()
		wantRecords(t, b, 2, "a")
		wantParts(t, b, 1)
	})
}

// The swap of a checkpoint fails, but takes effect at any later backend call.
func TestLateSwapOfAFailedCheckpoint(t *testing.T) {
	for _, cleanupFails := range []bool{false, true} {
		for delay, arrived := 0, true; arrived; delay++ {
			synctest.Test(t, func(t *testing.T) {
				b := newRemote()
				log, state := open(t, b, 1)
				add(t, log, "a", "b", "c")
				var late func() error
				calls, down := -1, cleanupFails
				arrived = false
				b.inject(func(_ context.Context, name string, call func() error) error {
					if late == nil && name == "Swap" {
						late = call
						return errFinal
					}
					if late == nil {
						return call()
					}
					if calls++; calls == delay {
						_ = late()
						arrived = true
						wantError(t, durable.New(b.Backend).Sweep(t.Context()), nil)
					}
					if down {
						return errFinal
					}
					return call()
				})
				if err := log.Checkpoint(t.Context(), 3, state.Snapshot()); err == nil || errors.Is(err, durable.ErrBroken) {
					t.Fatalf("the checkpoint returned %v", err)
				}
				down = false
				add(t, log, "d")
				must(t, log.Checkpoint(t.Context(), 1, (*state)[:1].Snapshot()))
				b.heal()
				wantParts(t, b, 1)
				wantRecords(t, b, 2, "a", "b", "c", "d")
			})
		}
	}
}

func TestSlowCheckpointOutlivesClose(t *testing.T) {
	for _, writes := range []int{40, 256} { // started by Close, and before it
		for _, next := range []string{"sleep", "move", "erase"} {
			t.Run(fmt.Sprint(writes, "/", next), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					b, state, lease := newRemote(), new(scenario.State), scenario.Lease(t, 1)
					b.inject(func(_ context.Context, name string, call func() error) error {
						if strings.HasPrefix(name, "Put snap") {
							time.Sleep(4 * time.Second)
						}
						return call()
					})
					var closed atomic.Bool
					options := state.Options()
					options.Snapshot = func() (io.Reader, error) {
						r := padded(state.Snapshot())
						return readFunc(func(p []byte) (int, error) {
							if closed.Load() {
								t.Error("the snapshot was read after Close")
							}
							return r.Read(p)
						}), nil
					}
					store := durable.New(b)
					log, err := store.Open(t.Context(), "k", lease, options)
					must(t, err)
					add(t, log, repeat(writes)...)
					start := time.Now()
					must(t, log.Close())
					if time.Since(start) > 250*time.Millisecond {
						t.Errorf("Close took %v", time.Since(start))
					}
					closed.Store(true)
					must(t, lease.Release(t.Context()))
					want, parts := repeat(writes), 0
					switch next {
					case "sleep":
						parts = 2
					case "move":
						wantRecords(t, b, 2, want...)
					case "erase":
						want = nil
						must(t, store.Erase(t.Context(), "k", scenario.Lease(t, 2)))
					}
					time.Sleep(time.Minute)
					wantParts(t, b, parts)
					wantRecords(t, b, 3, want...)
					wantMetrics(t, store, "tenure_store_checkpoint_failures_total 0")
				})
			})
		}
	}
}

// A program that exits after Close cuts off every checkpoint that takes longer than Close.
func TestCloseFinishesAnOverdueCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRemote()
		durable.WriteRuns(t, b.Backend, "k", 1000)
		b.inject(func(_ context.Context, name string, call func() error) error {
			if strings.HasPrefix(name, "Put snap") {
				time.Sleep(time.Second)
			}
			return call()
		})
		log := mustOpen(t, durable.New(b), 1001, withSnapshots(new(scenario.State)))
		add(t, log, "x")
		must(t, log.Close())
		if log.Tenures() != 0 {
			t.Errorf("%d tenures remain after Close", log.Tenures())
		}
		time.Sleep(time.Minute)
	})
}

// A reader that ends early because its state was freed must not replace the records.
func TestSnapshotReadAfterCloseIsDiscarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, options := newRemote(), newOptions()
		r, w := io.Pipe()
		options.Snapshot = func() (io.Reader, error) { return r, nil }
		store := durable.New(b)
		log := mustOpen(t, store, 1, options)
		add(t, log, repeat(10)...)
		start := time.Now()
		must(t, log.Close())
		if time.Since(start) > time.Second {
			t.Errorf("Close took %v", time.Since(start))
		}
		must(t, w.Close())
		time.Sleep(time.Minute)
		wantMetrics(t, store, "tenure_store_checkpoint_failures_total 1")
		wantRecords(t, b, 2, repeat(10)...)
	})
}
