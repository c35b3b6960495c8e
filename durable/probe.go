package durable

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
)

// Probe checks that a backend is reachable and writable, enforces conditional writes
// and reads its own writes. Call it at startup: some S3-compatible servers silently
// ignore conditions. It cannot detect caching between hosts or missing durability.
//
// Several processes can probe a live backend concurrently. All probes share one head,
// which remains.
func Probe(ctx context.Context, backend Backend) error {
	k := keyStore{backend, keyID("")} // no valid key is empty
	err := k.probeHead(ctx)
	if err == nil {
		err = k.probeObjects(ctx)
	}
	if err != nil {
		return fmt.Errorf("durable: probe the backend: %w", err)
	}
	return nil
}

func (k keyStore) probeHead(ctx context.Context) error {
	stale, err := k.rewriteHead(ctx)
	if err != nil {
		return err
	}
	current, err := k.rewriteHead(ctx)
	if err != nil {
		return err
	}
	for _, old := range []string{"", stale} {
		_, err := k.backend.Swap(ctx, k.id, old, encodeHead(k.id, head{}))
		if err == nil {
			return errors.New("it ignores conditional writes and would lose data; use a store that enforces them")
		}
		if !errors.Is(err, ErrConflict) {
			return err
		}
	}
	var winners atomic.Int32
	var racers sync.WaitGroup
	for range 4 {
		racers.Go(func() {
			if _, err := k.backend.Swap(ctx, k.id, current, encodeHead(k.id, head{})); err == nil {
				winners.Add(1)
			}
		})
	}
	racers.Wait()
	if n := winners.Load(); n > 1 {
		return fmt.Errorf("%d conditional writes on one version succeeded; use a store that applies them atomically", n)
	}
	return nil
}

// rewriteHead replaces the probe's head, competing with other probes.
func (k keyStore) rewriteHead(ctx context.Context) (string, error) {
	for {
		_, old, err := k.backend.Head(ctx, k.id)
		if err != nil && !errors.Is(err, ErrAbsent) {
			return "", err
		}
		if version, err := k.swapHead(ctx, old, head{}); !errors.Is(err, errSuperseded) {
			return version, err
		}
	}
}

func (k keyStore) probeObjects(ctx context.Context) error {
	name := "probe-" + strings.ToLower(rand.Text())
	if _, err := k.backend.Get(ctx, k.id, name); !errors.Is(err, ErrAbsent) {
		return fmt.Errorf("reading an absent object must report that it does not exist, but returned: %v", err)
	}
	if err := k.backend.Put(ctx, k.id, name, []byte(name)); err != nil {
		return err
	}
	return errors.Join(k.probeVisible(ctx, name), k.backend.Delete(ctx, k.id, []string{name}))
}

func (k keyStore) probeVisible(ctx context.Context, name string) error {
	data, err := k.backend.Get(ctx, k.id, name)
	if err != nil {
		return fmt.Errorf("read a new object: %w", err)
	}
	if !bytes.Equal(data, []byte(name)) {
		return errors.New("a new object was read back with different content")
	}
	for listed, err := range k.backend.List(ctx, k.id) {
		if err != nil || listed == name {
			return err
		}
	}
	return errors.New("a new object is missing from the listing; use a store with read-after-write consistency")
}
