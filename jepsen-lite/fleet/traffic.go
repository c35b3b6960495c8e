package fleet

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/jepsen-lite/nemesis"
)

// A request writes to or reads from a key through a replica.
type request func(ctx context.Context, r Replica, key string) (Ack, error)

const aimedClient = "aimed"

func (q *requests) write(ctx context.Context, r Replica, key string) (Ack, error) {
	return q.put(ctx, aimedClient, r, key)
}

// read reads a key, or writes to it if the adapter cannot read.
func (q *requests) read(ctx context.Context, r Replica, key string) (Ack, error) {
	if !q.lists {
		return q.write(ctx, r, key)
	}
	found, err := q.list(ctx, aimedClient, r, key)
	return found.Ack, err
}

// A stream repeats requests in the background.
type stream struct {
	add       func(key string, r Replica) // starts a client
	stop      context.CancelFunc          // sends no more requests, and leaves those in flight open
	cancel    context.CancelFunc          // also cancels those in flight
	finished  sync.WaitGroup
	clients   int64
	successes atomic.Int64

	mu        sync.Mutex
	responded map[string]time.Time // by key: when the latest request that has returned was sent
	succeeded time.Time            // when the latest successful request was sent
}

// repeat starts a client for every key and every entry of through. Each client waits
// for gap between its requests.
func repeat(ctx context.Context, do request, keys []string, through []Replica, gap time.Duration) *stream {
	s := &stream{responded: make(map[string]time.Time)}
	ctx, s.cancel = context.WithCancel(ctx)
	sending, stop := context.WithCancel(ctx)
	s.stop = stop
	s.add = func(key string, r Replica) {
		s.clients++
		s.note(key, time.Time{}, false)
		s.finished.Go(func() {
			for wait := time.Duration(0); nemesis.Sleep(sending, wait); {
				sent := time.Now()
				_, err := do(ctx, r, key)
				s.note(key, sent, err == nil)
				wait = gap
				if err != nil {
					wait = max(gap, retryWait)
				}
			}
		})
	}
	for _, key := range keys {
		for _, r := range through {
			s.add(key, r)
		}
	}
	return s
}

func (s *stream) note(key string, sent time.Time, succeeded bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !sent.Before(s.responded[key]) {
		s.responded[key] = sent
	}
	if succeeded {
		s.successes.Add(1)
		s.succeeded = sent
	}
}

// flowsSince reports whether every key has had a response to a request that was sent after a
// time, and one of these requests has succeeded.
func (s *stream) flowsSince(since time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, sent := range s.responded {
		if !sent.After(since) {
			return false
		}
	}
	return s.succeeded.After(since)
}

// awaitSteady waits up to limit for as many further successes as there are clients.
func (s *stream) awaitSteady(ctx context.Context, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for want := s.successes.Load() + s.clients; s.successes.Load() < want && nemesis.Sleep(ctx, 10*time.Millisecond); {
	}
}

// close waits up to grace for the requests in flight, and cancels the rest.
func (s *stream) close(grace time.Duration) {
	s.stop()
	defer time.AfterFunc(grace, s.cancel).Stop()
	s.finished.Wait()
	s.cancel()
}

// A success is the first successful response for a key.
type success struct {
	Ack
	through Replica
	took    time.Duration // the latency of that request
}

// persist sends a request through each replica in turn until one succeeds or ctx is
// cancelled. It starts a new attempt while earlier ones are still pending, because a
// request that was forwarded to a paused owner can hang beyond the takeover.
func persist(ctx context.Context, do request, key string, through []Replica, ttl time.Duration) (success, bool) {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	first := make(chan success, 1)
	for i, start := 0, time.Now(); ; i++ {
		r := through[i%len(through)]
		failed := make(chan struct{})
		attempts.Go(func() {
			sent := time.Now()
			if ack, err := do(ctx, r, key); err != nil {
				nemesis.Sleep(ctx, retryWait/time.Duration(len(through)))
				close(failed)
			} else {
				select {
				case first <- success{ack, r, time.Since(sent)}:
				default:
				}
			}
		})
		select {
		case s := <-first:
			return s, true
		case <-ctx.Done():
			return success{}, false
		case <-failed:
		case <-time.After(max(retryWait, ttl/10, time.Since(start)/10)):
		}
	}
}

// persistAll calls [persist] for all keys concurrently, for at most limit. It returns
// the successes and the keys that had none.
func persistAll(ctx context.Context, do request, keys []string, through []Replica, ttl, limit time.Duration) (map[string]success, []string) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var mu sync.Mutex
	var all sync.WaitGroup
	done := make(map[string]success)
	for _, key := range keys {
		all.Go(func() {
			if s, ok := persist(ctx, do, key, through, ttl); ok {
				mu.Lock()
				defer mu.Unlock()
				done[key] = s
			}
		})
	}
	all.Wait()
	return done, slices.DeleteFunc(slices.Clone(keys), func(key string) bool { _, ok := done[key]; return ok })
}
