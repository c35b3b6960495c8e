package durable

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/durable/internal/contract"
)

// A Scanner is a [Backend] that can list the objects of all IDs at once. [Store.Sweep]
// then needs no listing per key, and no request at all for an erased key.
type Scanner interface {
	// Scan yields ID/NAME for every name that List would yield, and optionally ID/head.
	// It should group them by ID, and stops after an error. The caller may use the backend
	// meanwhile.
	Scan(ctx context.Context) iter.Seq2[string, error]
}

// stalledAfter exceeds the time that a backend call can take, with its retries.
const stalledAfter = longTimeout + retryWindow + 5*time.Second

type sweepRecord struct {
	Finished     time.Time     `json:"finished"`
	HistoryBytes int64         `json:"history_bytes,omitempty"`
	Leaps        []leap        `json:"leaps,omitempty"`   // 0.6.0 ignores and drops them
	Setback      time.Duration `json:"setback,omitempty"` // see recordSetback

	Cluster json.RawMessage `json:"cluster,omitempty"` // see clusterSlot
	Use     json.RawMessage `json:"use,omitempty"`     // see useSlot

	seen time.Time // when this process first had the record
}

// Sweep deletes the objects that crashed or paused owners left behind, and the history
// and copies of deleted keys that have expired. It needs no lease and is safe at any time. It
// skips keys in an unknown format. If some keys fail, it sweeps the others and reports the
// first failure.
//
// It trusts only the time that this Store has measured since it first read the previous sweep's
// record, as [Store.Bind] does. Data stays longer by the rest, because a wall clock may be wrong.
//
// It reads the head of every key that has a log, so run it about daily, on one replica.
func (s *Store) Sweep(ctx context.Context) error {
	id, err := s.checkRecord(ctx)
	if err != nil {
		return fmt.Errorf("durable: sweep: %w", err)
	}
	clock, err := s.readClock(ctx)
	if err != nil {
		return fmt.Errorf("durable: sweep: %w", err)
	}
	var (
		failed       failures
		historyBytes atomic.Int64
	)
	if id.Unswept {
		if err := s.stopRecording(ctx); !contract.IsFull(err) {
			failed.add(err)
		}
	}
	for keyErr, err := range s.sweepKeys(ctx, id.Identity, &clock, &historyBytes) {
		if err != nil {
			return fmt.Errorf("durable: sweep: %w", err)
		}
		if !errors.Is(keyErr, ErrUnknownFormat) {
			failed.add(keyErr)
		}
	}
	if err := s.finishSweep(ctx, &clock, historyBytes.Load()); err != nil && !contract.IsFull(err) {
		return errors.Join(failed.err("sweep"), fmt.Errorf("durable: sweep: %w", err))
	}
	return failed.err("sweep")
}

// LastSweep returns when a Sweep last reached the end of the store, even if some keys
// failed, by the clock of its host. It returns the zero time if none has since the store
// got its [Identity].
func (s *Store) LastSweep(ctx context.Context) (time.Time, error) {
	r, err := s.readSweep(ctx)
	if err != nil {
		return time.Time{}, fmt.Errorf("durable: %w", err)
	}
	return r.Finished, nil
}

// SweepDelay returns by how much the last Sweep may have extended the periods of the history and of
// kept copies, because it had not measured that time itself. It is 0 if it extended nothing.
func (s *Store) SweepDelay(ctx context.Context) (delay time.Duration, err error) {
	r, err := s.readSweep(ctx)
	if err != nil {
		return 0, fmt.Errorf("durable: %w", err)
	}
	for _, l := range r.Leaps {
		delay = max(delay, l.Length)
	}
	return delay, nil
}

func (s *Store) finishSweep(ctx context.Context, clock *cautiousClock, historyBytes int64) error {
	id, err := s.checkRecord(ctx) // the retention may have changed since the start
	if err != nil || id.ID == "" {
		return err
	}
	journalErr := s.sweepJournal(ctx, s.expiryAt(clock.timeFor(id.Retention), id.Identity).cutoff)
	now := clock.now().UTC()
	leaps := slices.DeleteFunc(clock.leaps, func(l leap) bool { return now.Sub(l.To) >= max(id.Retention, id.KeepDeleted) })
	return cmp.Or(journalErr, s.recordSweep(ctx, sweepRecord{Finished: now, HistoryBytes: historyBytes, Leaps: leaps, seen: time.Now()}))
}

func (s *Store) recordSweep(ctx context.Context, finished sweepRecord) error {
	if err := resetIfDamaged[sweepRecord](ctx, s.at(sweepID)); err != nil {
		return err
	}
	r, err := updateRecord(ctx, s.at(sweepID), func(r *sweepRecord) error {
		finished.Cluster = r.Cluster
		finished.Use = r.Use
		*r = finished
		return nil
	})
	s.backend.stats.lastSweep.Store(&r)
	return err
}

// sweepKeys yields the outcome for each key, and then any error that ended the sweep. It adds
// the size of the remaining histories to historyBytes.
func (s *Store) sweepKeys(ctx context.Context, id Identity, clock *cautiousClock, historyBytes *atomic.Int64) iter.Seq2[error, error] {
	var swept sync.Map // the attics and bins, which are swept as a whole
	sweep := func(ctx context.Context, k keyStore, names []string) error {
		isBin := anyHasPrefix(names, keptPrefix)
		if !isBin && !anyHasPrefix(names, atticPrefix) {
			return k.sweepNames(ctx, id, names)
		}
		if _, done := swept.LoadOrStore(k.id, true); done {
			return nil
		}
		if isBin {
			return s.sweepBin(ctx, bin{k}, id, clock)
		}
		err := s.sweepHistory(ctx, k.attic(), clock)
		bytes, sizeErr := s.historyBytes(ctx, k.attic())
		historyBytes.Add(bytes)
		return cmp.Or(err, sizeErr)
	}
	if scanner, ok := s.backend.inner.(Scanner); ok {
		return inParallel(ctx, keyConcurrency, groupByID(s.backend.list(ctx, scanner.Scan)), func(ctx context.Context, g objectGroup) error {
			return sweep(ctx, s.at(g.id), g.names)
		})
	}
	return inParallel(ctx, keyConcurrency, s.keyIDs(ctx), func(ctx context.Context, keyID string) error {
		k := s.at(keyID)
		return k.inBatches(ctx, func(names []string) error { return sweep(ctx, k, names) })
	})
}

func anyHasPrefix(names []string, prefix string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, prefix) })
}

// inBatches passes the names of the key's objects to f, up to deleteBatch at a time.
func (k keyStore) inBatches(ctx context.Context, f func(names []string) error) error {
	var names []string
	for name, err := range k.backend.List(ctx, k.id) {
		if err == nil && len(names) == deleteBatch {
			names, err = nil, f(names)
		}
		if err != nil {
			return err
		}
		names = append(names, name)
	}
	return f(names)
}

// sweepNames deletes those of the key's objects that are obsolete.
func (k keyStore) sweepNames(ctx context.Context, id Identity, names []string) error {
	if len(names) == 0 {
		return nil
	}
	h, version, err := k.readHead(ctx)
	if err != nil || version == "" { // the objects of a key that has lost its head must stay
		return err
	}
	err = k.deleteListed(ctx, h, version, slices.Clone(names))
	if errors.Is(err, errSuperseded) {
		return k.sweepNames(ctx, id, names)
	}
	if err != nil || !h.empty() || id.Copy {
		return err
	}
	for _, name := range names {
		if o, ok := parseObject(name); ok && o.epoch > h.seal {
			return k.sweepRestore(ctx, o.epoch)
		}
	}
	return nil
}

// sweepRestore abandons the restore of an erased key if it uploads nothing for stalledAfter.
func (k keyStore) sweepRestore(ctx context.Context, epoch uint64) error {
	var before, after int
	err := k.inBatches(ctx, func(names []string) error { before += len(names); return nil })
	if err == nil {
		err = contract.Sleep(ctx, stalledAfter)
	}
	if err == nil {
		err = k.inBatches(ctx, func(names []string) error { after += len(names); return nil })
	}
	if err != nil || after != before {
		return err
	}
	return k.abandon(ctx, epoch)
}

// deleteListed is deleteObsolete for names that are known. It includes an erased key's name.
// It can return errSuperseded if h, which has the version, is no longer the head.
func (k keyStore) deleteListed(ctx context.Context, h head, version string, names []string) error {
	erased := h.empty() && h.seal > 0 // a copy in progress has seal 0
	named := slices.Contains(names, nameObject)
	names = slices.DeleteFunc(names, func(name string) bool {
		o, ok := parseObject(name)
		return !(ok && h.obsolete(o) || erased && strings.HasPrefix(name, nameObject+"."))
	})
	for batch := range slices.Chunk(names, deleteBatch) {
		if err := k.backend.deleteAt(ctx, k.id, batch, version); err != nil {
			return err
		}
	}
	if erased && named {
		return k.deleteName(ctx)
	}
	return nil
}

type objectGroup struct {
	id    string
	names []string
}

// groupByID collects consecutive paths of one key, up to deleteBatch at a time.
func groupByID(paths iter.Seq2[string, error]) iter.Seq2[objectGroup, error] {
	return func(yield func(objectGroup, error) bool) {
		var group objectGroup
		for path, err := range paths {
			if err != nil {
				yield(objectGroup{}, err)
				return
			}
			id, name, _ := strings.Cut(path, "/")
			if !isKeyID(id) || name == "head" {
				continue
			}
			if id != group.id || len(group.names) == deleteBatch {
				if !yield(group, nil) {
					return
				}
				group = objectGroup{id: id}
			}
			group.names = append(group.names, name)
		}
		yield(group, nil)
	}
}
