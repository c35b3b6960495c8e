package durable_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

var must = scenario.Must

func memory() durable.Backend { return durable.NewMemDisk().Mount(nil) }

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("got error %v, want %v", got, want)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func tryOpen(t *testing.T, b durable.Backend, epoch uint64, options durable.Options) (*durable.Log, error) {
	return durable.New(b).Open(t.Context(), "k", scenario.Lease(t, epoch), options)
}

func open(t *testing.T, b durable.Backend, epoch uint64) (*durable.Log, *scenario.State) {
	t.Helper()
	state := new(scenario.State)
	log, err := tryOpen(t, b, epoch, state.Options())
	must(t, err)
	return log, state
}

func add(t *testing.T, log *durable.Log, records ...string) {
	t.Helper()
	for _, record := range records {
		must(t, errorOf(log.Append(t.Context(), []byte(record))))
	}
}

func wantRecords(t *testing.T, b durable.Backend, epoch uint64, want ...string) {
	t.Helper()
	if _, got := open(t, b, epoch); !slices.Equal(*got, want) {
		t.Errorf("epoch %d read %.20q, want %.20q", epoch, *got, want)
	}
}

// slow returns a backend whose calls take a second and are counted by method.
func slow() (durable.Backend, map[string]int) {
	var mu sync.Mutex
	calls := make(map[string]int)
	return scenario.Intercepted{Backend: memory(), Around: func(method string, call func() error) error {
		mu.Lock()
		calls[method]++
		mu.Unlock()
		time.Sleep(time.Second)
		return call()
	}}, calls
}

// addConcurrently returns the records in the order of their sequence numbers.
func addConcurrently(t *testing.T, log *durable.Log, writers, each int) scenario.State {
	records := make(scenario.State, writers*each)
	var all sync.WaitGroup
	for w := range writers {
		all.Go(func() {
			for i := range each {
				record := fmt.Sprintf("%d.%d", w, i)
				seq, err := log.Append(t.Context(), []byte(record))
				if err != nil {
					t.Error(err)
					return
				}
				records[seq-1] = record
			}
		})
	}
	all.Wait()
	return records
}

func TestRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, calls := slow()
		log, _ := open(t, b, 1)
		clear(calls)
		want := addConcurrently(t, log, 64, 1)
		if n := calls["Put"]; n > 2 || !maps.Equal(calls, map[string]int{"Put": n, "Head": n}) {
			t.Errorf("64 concurrent appends made the calls %v", calls)
		}
		clear(calls)
		wantRecords(t, b, 2, want...)
		if calls["Put"] != 0 || calls["Swap"] != 2 {
			t.Errorf("a takeover made the calls %v", calls)
		}
	})
}

func TestCheckpointAtEveryRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for seq := range uint64(15) {
			b, _ := slow()
			log, _ := open(t, b, 1)
			want := append(addConcurrently(t, log, 4, 3), "x", "y")
			log, _ = open(t, b, 2)
			add(t, log, "x", "y")
			must(t, log.Checkpoint(t.Context(), seq, want[:seq].Snapshot()))
			must(t, log.Checkpoint(t.Context(), seq/2, want[:seq/2].Snapshot()))
			if got := log.Backlog(); got != 14-seq {
				t.Errorf("backlog %d after a checkpoint at %d of 14", got, seq)
			}
			wantRecords(t, b, 3, want...)
		}
	})
}

func withSnapshots(state *scenario.State) durable.Options {
	options := state.Options()
	options.Snapshot = func() (io.Reader, error) { return state.Snapshot(), nil }
	return options
}

func TestAutomaticCheckpointsOverlapAppends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _ := slow()
		log, err := tryOpen(t, b, 1, withSnapshots(new(scenario.State)))
		must(t, err)
		want := addConcurrently(t, log, 4, 600)
		must(t, log.Close())
		if n := len(scenario.Objects(t, b, "k")); n > 300 {
			t.Errorf("%d objects remain", n)
		}
		wantError(t, errorOf(log.Append(t.Context(), nil)), durable.ErrBroken)
		wantRecords(t, b, 2, want...)
	})
}

func TestFailedCheckpointKeepsTheLog(t *testing.T) {
	b := memory()
	log, _ := open(t, b, 1)
	add(t, log, "a")
	truncated := io.MultiReader(bytes.NewReader(make([]byte, 5<<20)), iotest.ErrReader(io.ErrUnexpectedEOF))
	wantError(t, log.Checkpoint(t.Context(), 1, truncated), io.ErrUnexpectedEOF)
	add(t, log, "b")
	wantRecords(t, b, 2, "a", "b")
}

func TestCancelledAppendIsStillApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _ := slow()
		log, state := open(t, b, 1)
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		record := []byte("a")
		wantError(t, errorOf(log.Append(ctx, record)), context.DeadlineExceeded)
		record[0] = '!'
		add(t, log, "b")
		if !slices.Equal(*state, []string{"a", "b"}) {
			t.Errorf("the state is %q", *state)
		}
		wantRecords(t, b, 2, "a", "b")
	})
}

func TestOnlyAFailedWriteBreaksTheLog(t *testing.T) {
	synctest.Test(t, testOnlyAFailedWriteBreaksTheLog)
}

func testOnlyAFailedWriteBreaksTheLog(t *testing.T) {
	var outage error
	log, _ := open(t, scenario.Intercepted{Backend: memory(), Around: func(_ string, call func() error) error {
		return errors.Join(call(), outage)
	}}, 1)
	outage = errDisk
	wantError(t, log.Check(t.Context()), tenure.ErrUnavailable)
	outage = nil
	add(t, log, "a")
	outage = errDisk
	wantError(t, errorOf(log.Append(t.Context(), nil)), durable.ErrBroken)
	outage = nil
	wantError(t, errorOf(log.Append(t.Context(), nil)), durable.ErrBroken)
	wantError(t, log.Check(t.Context()), durable.ErrBroken)
	wantError(t, log.Close(), errDisk)
}

func TestPanicInApplyBreaksTheLog(t *testing.T) {
	log, err := tryOpen(t, memory(), 1, durable.Options{Create: true, Apply: func(uint64, []byte) error { panic("bug") }})
	must(t, err)
	wantError(t, errorOf(log.Append(t.Context(), nil)), durable.ErrBroken)
}

func TestSealedLogServesNoRead(t *testing.T) {
	b := memory()
	log, _ := open(t, b, 1)
	open(t, b, 2)
	wantError(t, log.Read(t.Context(), func(uint64) error { return nil }), durable.ErrSealed)
}

func TestLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _ := slow()
		log, _ := open(t, b, 1)
		largest := strings.Repeat("x", durable.MaxRecordBytes)
		wantError(t, errorOf(log.Append(t.Context(), []byte(largest+"x"))), tenure.ErrInvalid)
		wantError(t, log.Checkpoint(t.Context(), 1, strings.NewReader("")), tenure.ErrInvalid)
		wantError(t, log.Checkpoint(t.Context(), 0, nil), tenure.ErrInvalid)
		want := []string{"", largest, largest}
		for _, record := range want {
			go log.Append(t.Context(), []byte(record))
			synctest.Wait()
		}
		must(t, log.Close())
		if got := scenario.Objects(t, b, "k"); len(got) != 3 {
			t.Errorf("two records of the largest size share a segment: %v", got)
		}
		wantRecords(t, b, 2, want...)
	})
}

// heapMeter is an endless stream that records the peak live heap.
type heapMeter struct{ bytes, next, peak uint64 }

func (m *heapMeter) Read(p []byte) (int, error) { return m.Write(p) }

func (m *heapMeter) Write(p []byte) (int, error) {
	if m.bytes += uint64(len(p)); m.bytes >= m.next {
		var stats runtime.MemStats
		synctest.Wait() // the garbage of a read that overlaps the collection would count as live
		runtime.GC()
		runtime.ReadMemStats(&stats)
		m.peak, m.next = max(m.peak, stats.HeapAlloc), m.bytes+8<<20
	}
	return len(p), nil
}

func TestReplayAndCheckpointsStream(t *testing.T) {
	if testing.Short() {
		t.Skip("writes 128 MiB")
	}
	synctest.Test(t, testReplayAndCheckpointsStream)
}

func testReplayAndCheckpointsStream(t *testing.T) {
	const size = 64 << 20
	b, meter := durable.Dir(t.TempDir()), new(heapMeter)
	meter.Write(nil)
	baseline := meter.peak
	options := durable.Options{
		Create:  true,
		Apply:   func(_ uint64, record []byte) error { return errorOf(meter.Write(record)) },
		Restore: func(r io.Reader) error { return errorOf(io.Copy(meter, r)) },
	}
	log, err := tryOpen(t, b, 1, options)
	must(t, err)
	must(t, log.Checkpoint(t.Context(), 0, io.LimitReader(meter, size)))
	add(t, log, slices.Repeat([]string{strings.Repeat("x", 1<<20)}, size>>20)...)
	must(t, errorOf(tryOpen(t, b, 2, options)))
	if meter.bytes != 4*size || meter.peak-baseline > size/2 {
		t.Errorf("streamed %d MiB with %d MiB of heap", meter.bytes>>20, (meter.peak-baseline)>>20)
	}
}
