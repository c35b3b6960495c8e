package durable

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"sync"
)

// keyConcurrency is how many keys an operation on the whole store handles concurrently,
// if it reads no large objects.
const keyConcurrency = 16

// inParallel yields f(item) for each item, in order, with up to n calls running. An error
// of the items or of ctx is yielded last. No call is running when the iteration ends.
func inParallel[In, Out any](ctx context.Context, n int, items iter.Seq2[In, error], f func(context.Context, In) Out) iter.Seq2[Out, error] {
	return func(yield func(Out, error) bool) {
		var (
			calls   sync.WaitGroup
			window  []chan Out
			failure error
		)
		defer calls.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		drainTo := func(size int) bool {
			for ; len(window) > size; window = window[1:] {
				if out := <-window[0]; ctx.Err() == nil && !yield(out, nil) {
					return false
				}
			}
			return true
		}
		for item, err := range items {
			if failure = cmp.Or(ctx.Err(), err); failure != nil {
				break
			}
			result := make(chan Out, 1)
			window = append(window, result)
			calls.Go(func() { result <- f(ctx, item) })
			if !drainTo(n - 1) {
				return
			}
		}
		if !drainTo(0) {
			return
		}
		if err := cmp.Or(ctx.Err(), failure); err != nil {
			var zero Out
			yield(zero, err)
		}
	}
}

// keyIDs checks the identity, and yields the IDs of keys.
func (s *Store) keyIDs(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		if _, err := s.checkIdentity(ctx); err != nil {
			yield("", err)
			return
		}
		for id, err := range s.backend.IDs(ctx) {
			if (err != nil || isKeyID(id)) && !yield(id, err) || err != nil {
				return
			}
		}
	}
}

func (s *Store) hasKeys(ctx context.Context) (bool, error) {
	for id, err := range s.backend.IDs(ctx) {
		if err != nil || isKeyID(id) {
			return err == nil, err
		}
	}
	return false, nil
}

// eachKey yields f for every ID of a key, with up to n calls running. It checks the
// identity afterwards too, so that a volume that has disappeared is an error.
func (s *Store) eachKey(ctx context.Context, n int, f func(context.Context, keyStore) KeyInfo) iter.Seq2[KeyInfo, error] {
	return func(yield func(KeyInfo, error) bool) {
		for info, err := range inParallel(ctx, n, s.keyIDs(ctx), func(ctx context.Context, id string) KeyInfo { return f(ctx, s.at(id)) }) {
			if !yield(info, err) || err != nil {
				return
			}
		}
		if _, err := s.checkIdentity(ctx); err != nil {
			yield(KeyInfo{}, err)
		}
	}
}

// failures counts the keys for which an operation on the whole store failed.
type failures struct {
	count int
	first error
}

func (f *failures) add(err error) {
	if err != nil {
		f.count, f.first = f.count+1, cmp.Or(f.first, err)
	}
}

func (f *failures) err(op string) error {
	if f.count == 0 {
		return nil
	}
	return fmt.Errorf("durable: %s failed for %d of the keys; first error: %w", op, f.count, f.first)
}
