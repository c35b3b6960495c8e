package durable

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"example.com/tenure"
)

// CopyTo copies every key to another store while the owners keep writing. Each key is
// copied as [Store.Export] reads it, so keys can be from different instants. It writes
// nothing to s. The copy gets the settings, but not the history before the current logs.
//
// The destination must be empty, or an earlier copy of s that has not been adopted. Only
// what has changed is transferred, so repeat the call to update a backup or to resume
// after an error. Keys that were erased in s are erased in the destination, which gets
// the copies that Erase has kept of them, until these expire or are purged. The objects
// that the destination already has are read, and replaced if they are damaged. A key fails
// with [ErrWrongStore] if s has evidently lost records that the destination has.
//
// report, if not nil, receives each key that has a log or fails. Its Bytes are those that
// were transferred, and its Seq and Backlog are zero. If a key fails, CopyTo copies the
// others, and the copy stays unfinished. See [Store.Adopt] for putting a copy to use.
func (s *Store) CopyTo(ctx context.Context, to *Store, report func(KeyInfo)) error {
	run, err := s.beginCopy(ctx, to)
	if err != nil {
		return fmt.Errorf("durable: copy: %w", err)
	}
	if err := s.readAll(ctx, "copy", report, func(ctx context.Context, r *reading) KeyInfo {
		c := keyCopy{source: s, from: r, to: to.at(r.id)}
		r.info.Err = c.run(ctx)
		r.info.ID, r.info.Seq, r.info.Backlog, r.info.Bytes = r.id, 0, 0, c.transferred.Load()
		return r.info
	}); err != nil {
		return err
	}
	if _, err = updateRecord(ctx, to.at(identityID), func(id *identityRecord) error {
		if id.Run != run {
			return fmt.Errorf("%w: the destination was replaced, or another copy to it has started", ErrWrongStore)
		}
		id.Unfinished = false
		return nil
	}); err != nil {
		return fmt.Errorf("durable: copy: %w", err)
	}
	return nil
}

// beginCopy marks the destination as an unfinished copy, and returns a name for this run.
func (s *Store) beginCopy(ctx context.Context, to *Store) (run string, err error) {
	if to == nil {
		return "", &tenure.InvalidError{Field: "to", Value: "nil", Bound: "a store"}
	}
	source, err := s.checkRecord(ctx)
	if err != nil {
		return "", err
	}
	if source.ID == "" {
		if used, err := s.hasKeys(ctx); err != nil || !used {
			return "", cmp.Or(err, fmt.Errorf("%w: the source is empty; check its location and volume", ErrWrongStore))
		}
	}
	run = rand.Text()
	_, err = updateRecord(ctx, to.at(identityID), func(id *identityRecord) error {
		if err := s.checkDestination(ctx, source.Identity, to, id.Identity); err != nil {
			return err
		}
		id.Identity = Identity{ID: cmp.Or(id.ID, rand.Text()), Fleet: source.Fleet, Retention: source.Retention, Copy: true, Source: source.ID, Unfinished: true}
		id.storedSettings = source.storedSettings
		id.Run = run
		return nil
	})
	return run, err
}

func (s *Store) checkDestination(ctx context.Context, source Identity, to *Store, id Identity) error {
	refused := fmt.Errorf("%w: the destination is neither empty nor an unadopted copy of the source; choose a new one", ErrWrongStore)
	switch {
	case id.ID == "": // it can be a live store of 0.2.0
		if used, err := to.hasKeys(ctx); err != nil || used {
			return cmp.Or(err, refused)
		}
		return nil
	case !id.Copy || id.ID == source.ID || id.Source != "" && id.Source != source.ID:
		return refused
	case id.Source != "":
		return nil
	}
	// The source had no identity. It never loses a head, so it has all those of its copy.
	for info, err := range to.eachKey(ctx, keyConcurrency, func(ctx context.Context, k keyStore) KeyInfo {
		_, _, err := s.backend.Head(ctx, k.id)
		return KeyInfo{Err: err}
	}) {
		if errors.Is(info.Err, ErrAbsent) {
			return refused
		}
		if err = cmp.Or(err, info.Err); err != nil && !errors.Is(err, ErrDamaged) {
			return err
		}
	}
	return nil
}
