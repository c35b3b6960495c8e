package durable

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	"example.com/tenure/internal/sqlitehook"
)

// Stat reads and verifies a key's whole log, without a lease. It returns [ErrNotFound]
// for an absent or erased key.
func (s *Store) Stat(ctx context.Context, key string) (KeyInfo, error) {
	r := new(reading)
	info, err := s.readKey(ctx, key, r)
	if err == nil {
		s.addHistoryBytes(ctx, r, &info)
		err = info.Err
	}
	return info, opError("read", key, err)
}

// List calls report for each key that has a log, in no particular order, including those
// whose name is not stored. It needs no lease. It reads the segments of every key, and
// the last part of its snapshot; [Store.Keys] is cheaper.
//
// A key that fails is reported with its error. List continues, and counts it in its result.
func (s *Store) List(ctx context.Context, report func(KeyInfo)) error {
	return s.readAll(ctx, "list", report, func(ctx context.Context, r *reading) KeyInfo {
		r.skip = func(o object) bool { return o.snapshot && r.head.snapshot.isFull(o.part) }
		info := r.run(ctx)
		for n := range r.head.snapshot.parts {
			if r.head.snapshot.isFull(n) {
				info.Bytes += partBytes
			}
		}
		s.addHistoryBytes(ctx, r, &info)
		return info
	})
}

// isFull reports whether another part of the same upload follows part n.
func (s snapshot) isFull(n uint64) bool {
	this, next := s.part(n), s.part(n+1)
	return n+1 < s.parts && this.epoch == next.epoch && this.number == next.number
}

// Verify is [Store.List], but reads every object, and checks every checksum and reference,
// also in the history and in the copies of deleted keys.
// The error of a damaged key matches [ErrDamaged]. In a program that
// links package sqlitedb, it also checks the digests of the current SQLite snapshots. It does
// not check that the service can apply the records.
func (s *Store) Verify(ctx context.Context, report func(KeyInfo)) error {
	return s.readAll(ctx, "verify", report, func(ctx context.Context, r *reading) KeyInfo {
		info := r.verify(ctx)
		if info.Err == nil && !info.Erased && info.Key == "" {
			_, info.Err = r.readName(ctx)
		}
		if info.Err == nil && r.head.isBin() {
			info.Err = s.verifyBin(ctx, bin{r.keyStore})
		}
		if info.Err == nil && r.head.hasHistory() {
			info.Err = s.verifyHistory(ctx, s.at(r.id))
		}
		return info
	})
}

// verify is run, but reads the snapshot as a stream, so that its content can be checked.
func (r *reading) verify(ctx context.Context) (info KeyInfo) {
	r.skip = func(o object) bool { return o.snapshot }
	for range readStarts {
		if info = r.run(ctx); info.Err != nil {
			break
		}
		info.Err = r.restore(ctx, r.head.snapshot, 0, Options{Restore: func(snapshot io.Reader) error {
			unread := &io.LimitedReader{R: snapshot, N: math.MaxInt64}
			err := sqlitehook.VerifySnapshot(unread)
			if err == nil {
				_, err = io.Copy(io.Discard, unread)
			}
			info.Bytes += math.MaxInt64 - unread.N
			return err
		}})
		if errors.Is(info.Err, ErrDamaged) {
			info.Err = r.confirm(ctx, info.Err)
		}
		if info.Err != errOutrun {
			break
		}
	}
	return info
}

// readAll calls read for every key, and reports those that have a log or fail.
func (s *Store) readAll(ctx context.Context, op string, report func(KeyInfo), read func(context.Context, *reading) KeyInfo) error {
	id, err := s.checkIdentity(ctx)
	if err != nil {
		return fmt.Errorf("durable: %s: %w", op, err)
	}
	var failed failures
	for info, err := range s.eachKey(ctx, readingKeys, func(ctx context.Context, k keyStore) KeyInfo {
		return read(ctx, &reading{keyStore: k, partial: id.Unfinished})
	}) {
		if err != nil {
			return fmt.Errorf("durable: %s: %w", op, err)
		}
		info.Erased = info.Erased && info.Err == nil
		failed.add(info.Err)
		if report != nil && !info.Erased {
			report(info)
		}
	}
	return failed.err(op)
}
