package durable_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

// A link takes 100 ms per MiB, and records the most bytes that it carried concurrently.
type link struct {
	durable.Backend
	mu        sync.Mutex
	now, peak int
}

func (l *link) carry(bytes int) {
	l.mu.Lock()
	l.now += bytes
	l.peak = max(l.peak, l.now)
	l.mu.Unlock()
	time.Sleep(time.Duration(bytes) * 100 * time.Millisecond >> 20)
	l.mu.Lock()
	l.now -= bytes
	l.mu.Unlock()
}

func (l *link) Put(ctx context.Context, id, name string, data []byte) error {
	l.carry(len(data))
	return l.Backend.Put(ctx, id, name, data)
}

func (l *link) Get(ctx context.Context, id, name string) ([]byte, error) {
	data, err := l.Backend.Get(ctx, id, name)
	l.carry(len(data))
	return data, err
}

func discarding() durable.Options {
	return durable.Options{
		Create:  true,
		Apply:   func(uint64, []byte) error { return nil },
		Restore: func(r io.Reader) error { return errorOf(io.Copy(io.Discard, r)) },
	}
}

// eachLog opens n keys concurrently, and passes their logs to f.
func eachLog(t *testing.T, store *durable.Store, epoch uint64, n int, options durable.Options, f func(*durable.Log) error) {
	lease := scenario.Lease(t, epoch)
	var next atomic.Int32
	together(n, func() {
		log, err := store.Open(t.Context(), fmt.Sprint(next.Add(1)), lease, options)
		if err == nil {
			err = f(log)
		}
		if err != nil {
			t.Error(err)
		}
	})
}

func TestTransfersOfAllKeysShareOneLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b, large := t.Context(), &link{Backend: memory()}, make([]byte, 2<<20)
		store := durable.New(b)
		small := mustOpen(t, store, 1, discarding())
		var busy sync.WaitGroup
		busy.Go(func() {
			eachLog(t, store, 1, 32, discarding(), func(log *durable.Log) error {
				if _, err := log.Append(ctx, large); err != nil {
					return err
				}
				return log.Checkpoint(ctx, 0, bytes.NewReader(large))
			})
		})
		time.Sleep(time.Millisecond)
		start := time.Now()
		add(t, small, "a")
		must(t, small.Checkpoint(ctx, 1, strings.NewReader("a")))
		if took := time.Since(start); took > time.Millisecond {
			t.Errorf("a small append and checkpoint took %v", took)
		}
		busy.Wait()
		if b.peak > 33<<20 {
			t.Errorf("%d MiB were written concurrently", b.peak>>20)
		}
		eachLog(t, durable.New(b), 2, 32, discarding(), func(*durable.Log) error { return nil })
		if b.peak > 65<<20 {
			t.Errorf("%d MiB were read concurrently", b.peak>>20)
		}
	})
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// Enough callbacks hang to take every share, until another key has been written and read.
func TestHungCallbacksBlockNoOtherKey(t *testing.T) {
	const keys = 17
	large := make([]byte, durable.MaxRecordBytes)
	for _, callback := range []string{"Apply", "Apply in Open", "Snapshot"} {
		synctest.Test(t, func(t *testing.T) {
			ctx, store, done := t.Context(), durable.New(memory()), make(chan struct{})
			hanging := discarding()
			hanging.Apply = func(uint64, []byte) error { <-done; return nil }
			write := func(log *durable.Log) error { return errorOf(log.Append(ctx, large)) }
			use := write
			switch callback {
			case "Apply in Open":
				eachLog(t, store, 1, keys, discarding(), write)
				use = func(*durable.Log) error { return nil }
			case "Snapshot":
				use = func(log *durable.Log) error {
					return log.Checkpoint(ctx, 0, io.MultiReader(bytes.NewReader(large[:1<<20]), readerFunc(func([]byte) (int, error) { <-done; return 0, io.EOF })))
				}
			}
			var hung sync.WaitGroup
			hung.Go(func() { eachLog(t, store, 2, keys, hanging, use) })
			synctest.Wait()
			start := time.Now()
			must(t, write(mustOpen(t, store, 1, discarding())))
			mustOpen(t, store, 2, discarding())
			if took := time.Since(start); took == 0 || took > 5*time.Second {
				t.Errorf("%s: the other key took %v", callback, took)
			}
			close(done)
			hung.Wait()
		})
	}
}
