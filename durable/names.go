package durable

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"example.com/tenure/durable/internal/contract"
)

// ErrUnnamed means that keys are missing from [Store.Keys], because only 0.2.0 has
// opened them. Opening a key stores its name.
var ErrUnnamed = errors.New("keys without a stored name")

const nameObject = "name"

// A keyName is the content of a key's name object. It counts only while the head has a
// log, because the Erase of 0.2.0 leaves it.
type keyName struct {
	Key   string `json:"key"`
	Lease string `json:"lease"` // the key of the leases whose epochs the head holds
}

// readName returns the zero name if there is none.
func (k keyStore) readName(ctx context.Context) (keyName, error) {
	data, err := k.backend.Get(ctx, k.id, nameObject)
	if errors.Is(err, ErrAbsent) {
		return keyName{}, nil
	}
	if err != nil {
		return keyName{}, fmt.Errorf("read the name: %w", err)
	}
	return decodeName(k.id, data)
}

func decodeName(id string, data []byte) (keyName, error) {
	path := id + "/" + nameObject
	payload, err := unframe(path, data)
	if err != nil {
		return keyName{}, err
	}
	var name keyName
	if json.Unmarshal(payload, &name) != nil || keyID(name.Key) != id {
		return keyName{}, damagedError(path, "invalid content")
	}
	return name, nil
}

func (k keyStore) writeName(ctx context.Context, name keyName) error {
	text, _ := json.Marshal(name) // cannot fail for strings
	if err := k.backend.Put(ctx, k.id, nameObject, frame(k.id+"/"+nameObject, text)); err != nil {
		return fmt.Errorf("write the name: %w", err)
	}
	return nil
}

// deleteName deletes the name of an erased key, and puts it back if the key has been
// created again meanwhile.
func (k keyStore) deleteName(ctx context.Context) error {
	name, err := k.readName(ctx)
	if name == (keyName{}) && !errors.Is(err, ErrDamaged) {
		return err
	}
	if err := k.backend.Delete(ctx, k.id, []string{nameObject}); err != nil || name == (keyName{}) {
		return err
	}
	h, _, err := k.readHead(ctx)
	if err != nil || !h.empty() {
		return cmp.Or(err, k.writeName(ctx, name))
	}
	return nil
}

// A claim is one attempt to take over a key with a lease. It reads and replaces the head
// like a keyStore, but only in the right store and for the right fleet.
type claim struct {
	keyStore
	store  *Store
	want   keyName
	vacant bool // a restore must not replace a log

	// The results of inspect.
	retention   time.Duration
	keepDeleted time.Duration
	identified  bool // the store has an identity
	named       bool // the key has a log, and its name is stored
	hasLog      bool
	damagedHead bool // and nothing else is wrong
	staleName   bool // a name object with other content exists
}

// inspect is readHead. It reads the name and the identity in the same round trip.
func (c *claim) inspect(ctx context.Context) (head, string, error) {
	var (
		name           keyName
		id             identityRecord
		nameErr, idErr error
		reads          sync.WaitGroup
	)
	reads.Go(func() { name, nameErr = c.readName(ctx) })
	reads.Go(func() { id, idErr = c.store.checkRecord(ctx) })
	h, version, err := c.readHead(ctx)
	reads.Wait()
	if idErr == nil && err == nil && version == "" {
		id, idErr = c.store.checkRecord(ctx)
	}
	c.identified, c.retention, c.hasLog = id.ID != "", id.Retention, !h.empty()
	c.keepDeleted = id.KeepDeleted
	c.compress = id.compresses()
	c.named = c.hasLog && name == c.want
	c.staleName = name != c.want && name != keyName{}
	if c.staleName && c.hasLog {
		nameErr = fmt.Errorf("%w: the key belongs to leases on %q, not on %q; give each fleet its own directory, schema or prefix", ErrWrongStore, name.Lease, c.want.Lease)
	} else if errors.Is(nameErr, ErrDamaged) {
		c.staleName, nameErr = true, nil
	}
	other := cmp.Or(idErr, id.live(), nameErr)
	c.damagedHead = other == nil && version != "" && errors.Is(err, ErrDamaged)
	return h, version, cmp.Or(other, err)
}

// publish is swapHead, for a version that inspect returned. It stores the name of a log.
func (c *claim) publish(ctx context.Context, old string, h head) (string, error) {
	if !c.identified {
		// A full store of 0.2.0 must still open and erase its keys.
		if err := c.store.createIdentity(ctx); err != nil && (old == "" || !contract.IsFull(err)) {
			return "", err
		}
	}
	if c.staleName && !h.empty() {
		if err := c.backend.Delete(ctx, c.id, []string{nameObject}); err != nil {
			return "", fmt.Errorf("delete the former name: %w", err)
		}
	}
	version, err := c.swapHead(ctx, old, h)
	if err != nil {
		return "", err
	}
	var (
		idErr error
		check sync.WaitGroup
	)
	if old == "" { // the volume may have disappeared since inspect
		check.Go(func() { _, idErr = c.store.checkIdentity(ctx) })
	}
	if !c.named && !h.empty() {
		err = c.writeName(ctx, c.want)
		if c.hasLog {
			err = nil // the key stays readable on a full disk, and the next Open tries again
		}
	}
	check.Wait()
	return version, cmp.Or(idErr, err)
}

// Keys yields the keys that have a log, in no particular order. It needs no lease, and
// makes two requests per key. Keys that are created or erased meanwhile may be missing.
//
// An error is the last item. A key that cannot be read does not stop the iteration; the
// error then counts such keys. It matches [ErrUnnamed] if some keys have no stored name.
func (s *Store) Keys(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		var failed failures
		unnamed := 0
		for info, err := range s.eachKey(ctx, keyConcurrency, func(ctx context.Context, k keyStore) KeyInfo {
			info, _, _ := k.describe(ctx)
			return info
		}) {
			switch {
			case err != nil:
				yield("", fmt.Errorf("durable: list keys: %w", err))
				return
			case info.Err != nil:
				failed.add(info.Err)
			case info.Erased:
			case info.Key == "":
				unnamed++
			case !yield(info.Key, nil):
				return
			}
		}
		err := failed.err("list")
		if unnamed > 0 {
			err = errors.Join(err, fmt.Errorf("durable: skipped %d %w; they were last opened by 0.2.0, and appear after their next Open", unnamed, ErrUnnamed))
		}
		if err != nil {
			yield("", err)
		}
	}
}

// A KeyInfo describes what is stored for a key.
type KeyInfo struct {
	Key    string `json:"key"` // empty if its name is not stored: see [ErrUnnamed]
	ID     string `json:"id"`
	Lease  string `json:"lease,omitempty"`  // the key of its leases, if its name is stored
	Epoch  uint64 `json:"epoch"`            // the highest that has opened or erased the key
	Erased bool   `json:"erased,omitempty"` // only a head remains

	Seq     uint64 `json:"seq"`     // of the last record
	Backlog uint64 `json:"backlog"` // the number of records since the snapshot
	Bytes   int64  `json:"bytes"`   // of the snapshot and the segments

	// HistoryBytes is the stored size of the key's earlier logs. Only [Store.Stat] and
	// [Store.List] set it, and only on files, PostgreSQL and S3.
	HistoryBytes int64 `json:"history_bytes,omitempty"`

	// Undo is the bookmark of the state that a restore has replaced. It is empty if the store
	// has no retention, or if the key had no log. See [Store.RestoreAt].
	Undo string `json:"undo,omitempty"`

	Err error `json:"-"` // why the key could not be read; other fields may then be missing
}

// describe reads the head and the name. It leaves Seq, Backlog and Bytes zero.
func (k keyStore) describe(ctx context.Context) (KeyInfo, head, string) {
	var (
		name    keyName
		nameErr error
		read    sync.WaitGroup
	)
	read.Go(func() { name, nameErr = k.readName(ctx) })
	h, version, err := k.readHead(ctx)
	read.Wait()
	info := KeyInfo{ID: k.id, Epoch: h.seal, Erased: err == nil && h.empty(), Err: err}
	if !info.Erased {
		info.Key, info.Lease = name.Key, name.Lease
		if !errors.Is(nameErr, ErrDamaged) { // the next Open replaces it
			info.Err = cmp.Or(err, nameErr)
		}
	}
	return info, h, version
}
