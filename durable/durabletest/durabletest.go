// Package durabletest tests and benchmarks implementations of durable.Backend.
package durabletest

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

// Run is the conformance suite. It checks the contract of each method, and then runs
// competing owners with a fault at every step. It cannot check durability across a
// power loss.
//
// Use an empty scratch location: the suite makes about 20,000 calls and leaves a few
// hundred keys behind.
func Run(t *testing.T, backend durable.Backend) {
	for _, test := range []struct {
		name string
		run  func(*testing.T, durable.Backend)
	}{
		{"ConcurrentProbes", testConcurrentProbes},
		{"Swap", testSwap},
		{"Objects", testObjects},
		{"LongListing", testLongListing},
		{"KeyNames", testKeyNames},
		{"Faults", testFaults},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, backend) })
	}
}

// parallel calls f for 0 to n-1 on the given number of goroutines.
func parallel(t testing.TB, goroutines, n int, f func(i int) error) {
	t.Helper()
	errs := make([]error, goroutines)
	var all sync.WaitGroup
	for g := range goroutines {
		all.Go(func() {
			for i := g; i < n && errs[g] == nil; i += goroutines {
				errs[g] = f(i)
			}
		})
	}
	all.Wait()
	scenario.Must(t, errors.Join(errs...))
}

// newKey returns a key that has a head and no objects.
func newKey(t testing.TB, b durable.Backend) (key, id string) {
	t.Helper()
	key = rand.Text()
	scenario.Must(t, durable.New(b).Erase(t.Context(), key, scenario.Lease(t, 1)))
	return key, scenario.ID(key)
}

func testConcurrentProbes(t *testing.T, b durable.Backend) {
	parallel(t, 4, 4, func(int) error { return durable.Probe(t.Context(), b) })
}

// testSwap lets writers race to create and extend a head. No successful swap may be lost.
func testSwap(t *testing.T, b durable.Backend) {
	ctx := t.Context()
	for range 5 {
		id := scenario.ID(rand.Text())
		if _, _, err := b.Head(ctx, id); !errors.Is(err, durable.ErrAbsent) {
			t.Fatalf("Head of a new ID: got %v, want ErrAbsent", err)
		}
		const swaps = 24
		parallel(t, 8, swaps, func(i int) error {
			for {
				data, version, err := b.Head(ctx, id)
				if err != nil && !errors.Is(err, durable.ErrAbsent) || slices.Contains(data, byte(i)) {
					return err
				}
				if _, err := b.Swap(ctx, id, version, append(data, byte(i))); !errors.Is(err, durable.ErrConflict) {
					return err
				}
			}
		})
		if data, _, err := b.Head(ctx, id); err != nil || len(data) != swaps {
			t.Fatalf("the head shows %d of %d swaps: %v", len(data), swaps, err)
		}
	}
}

func testObjects(t *testing.T, b durable.Backend) {
	ctx := t.Context()
	_, id := newKey(t, b)
	_, other := newKey(t, b)
	want := make([]byte, durable.MaxObjectBytes)
	rand.Read(want)
	for _, id := range []string{id, id, other} {
		scenario.Must(t, b.Put(ctx, id, "large", want))
	}
	scenario.Must(t, b.Delete(ctx, other, []string{"absent", "large"}))
	if _, err := b.Get(ctx, other, "large"); !errors.Is(err, durable.ErrAbsent) {
		t.Errorf("Get after Delete: got %v, want ErrAbsent", err)
	}
	if got, err := b.Get(ctx, id, "large"); err != nil || !bytes.Equal(got, want) {
		t.Errorf("Get returned %d different bytes: %v", len(got), err)
	}
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := b.Get(cancelled, id, "large"); errors.Is(err, durable.ErrAbsent) {
		t.Error("a cancelled Get reports an existing object as absent")
	}
}

// testLongListing exceeds the usual page of 1,000 names, and deletes while listing.
func testLongListing(t *testing.T, b durable.Backend) {
	ctx := t.Context()
	key, id := newKey(t, b)
	want := make([]string, 1050)
	parallel(t, 16, len(want), func(i int) error {
		want[i] = fmt.Sprint("log-1-", i)
		return b.Put(ctx, id, want[i], []byte("x"))
	})
	slices.Sort(want)
	if got := scenario.Objects(t, b, key); !slices.Equal(got, want) {
		t.Errorf("List returned %d names that differ from the %d stored", len(got), len(want))
	}
	scenario.Must(t, durable.New(b).Erase(ctx, key, scenario.Lease(t, 2)))
	if left := scenario.Objects(t, b, key); len(left) > 0 {
		t.Errorf("%d objects remain after Erase", len(left))
	}
	for listed, err := range b.IDs(ctx) {
		scenario.Must(t, err)
		if listed == id {
			return
		}
	}
	t.Error("IDs omits an ID that has a head")
}

func testKeyNames(t *testing.T, b durable.Backend) {
	keys := []string{"ann", "Ann", "./ann", "ann/", "../ann", `..\ann`, "head", "';--", "%2F?#&", "\u00e9", "e\u0301", strings.Repeat("k", tenure.MaxKeyBytes)}
	for round := range 2 {
		lease := scenario.Lease(t, uint64(round+1))
		for _, key := range keys {
			var state scenario.State
			log, err := durable.New(b).Open(t.Context(), key, lease, state.Options())
			scenario.Must(t, err)
			if !slices.Equal(state, slices.Repeat([]string{key}, round)) {
				t.Errorf("key %q has the records %q", key, state)
			}
			_, err = log.Append(t.Context(), []byte(key))
			scenario.Must(t, err)
		}
	}
}
