package durable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"example.com/tenure"
)

// A Position identifies the state of one key after a record, for [Options.Resume]. It
// matches no other history of the key, such as one after an Erase or a restore, because
// an epoch opens a key once and so determines everything before its objects. The zero
// value matches nothing. Store all fields; only Seq and SnapshotSeq have a meaning outside
// this package.
type Position struct {
	Store   string // its [Identity]
	Epoch   uint64 // that wrote the last object
	Segment uint64 // the number after that object, or 0 if it is a snapshot
	Seq     uint64 // the last record's sequence number

	// SnapshotSeq names the stored snapshot by its last record. A position does not resume in
	// a log with an older snapshot, for which a caller of [Log.Extend] would lack changes.
	SnapshotSeq uint64 `json:",omitzero"`
	// Upload is not 0 within a snapshot, where Part and Offset locate the next byte. See
	// [Options.Progress].
	Upload, Part, Offset uint64 `json:",omitzero"`
}

// nowhere is the position of a state that has to be reset.
var nowhere = Position{Store: "none"}

// in returns p if it is zero or belongs to the store. Another store can have the same epochs.
func (p Position) in(storeID string) Position {
	if p == (Position{}) || p.Store == storeID && storeID != "" {
		return p
	}
	return nowhere
}

// in ties the positions that the options take and report to a store.
func (o Options) in(storeID string) Options {
	if progress := o.Progress; progress != nil {
		o.Progress = func(p Position) {
			p.Store = storeID
			progress(p)
		}
	}
	o.Resume = o.Resume.in(storeID)
	return o
}

func (o Options) progress(p Position) {
	if o.Progress != nil {
		o.Progress(p)
	}
}

// id returns the store's identity, if this Store has seen it.
func (s *Store) id() string {
	if id := s.pinned.Load(); id != nil {
		return *id
	}
	return ""
}

// Position returns the end of the records that are stored and fenced.
func (l *Log) Position() Position {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.head.position(l.storeID, l.end)
}

// Tenures returns how many earlier tenures have appended since the last checkpoint. See
// [ErrCheckpointRequired].
func (l *Log) Tenures() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.head.runs)
}

func (h head) position(storeID string, end position) Position {
	p := Position{Store: storeID, Epoch: h.snapshot.epoch, Seq: h.snapshot.seq, SnapshotSeq: h.snapshot.seq}
	if end.segment > h.first {
		p.Epoch, p.Segment, p.Seq = h.segment(end.segment-1).epoch, end.segment, end.seq
	}
	return p
}

// within reports whether p lies in the snapshot part o.
func (p Position) within(o object) bool {
	return p.Upload != 0 && o == object{epoch: p.Epoch, number: p.Upload, part: p.Part, snapshot: true}
}

// start returns the position of the first byte of part o that a state at p lacks.
func (s snapshot) start(o object, p Position) Position {
	start := Position{Epoch: o.epoch, SnapshotSeq: s.layerOf(o.part).seq, Upload: o.number, Part: o.part}
	if p.within(o) {
		start.Offset = p.Offset
	}
	return start
}

// resume returns the first snapshot part and the first segment that a state at p lacks,
// given the end of the segments. It reports false if p is not in this history.
func (h head) resume(p Position, end uint64) (part uint64, at position, ok bool) {
	at = position{h.first, h.snapshot.seq}
	if p.Epoch == 0 || p.SnapshotSeq > h.snapshot.seq {
		return 0, at, false
	}
	if p.Upload != 0 {
		if p.Part >= h.snapshot.parts || !p.within(h.snapshot.part(p.Part)) {
			return 0, at, false
		}
		return p.Part, at, true
	}
	if p.Segment > h.first {
		if p.Segment > end || h.segment(p.Segment-1).epoch != p.Epoch {
			return 0, at, false
		}
		return h.snapshot.parts, position{p.Segment, p.Seq}, true
	}
	// The segment is gone, but a layer by the same epoch proves that it was in the log.
	layers := h.snapshot.layers()
	if layers[0].seq > p.Seq || !slices.ContainsFunc(layers, func(s snapshot) bool { return s.epoch == p.Epoch && s.seq >= p.Seq }) {
		return 0, at, false
	}
	for _, s := range layers {
		if s.seq <= p.Seq {
			part = s.parts
		}
	}
	return part, at, true
}

// reset discards the caller's state, if it has one.
func (o Options) reset() error {
	if o.Resume == (Position{}) {
		return nil
	}
	if err := o.Reset(); err != nil {
		return fmt.Errorf("reset the state: %w", err)
	}
	return nil
}

// Resumable reports whether the key's log still continues from p, so that a state at p
// is worth keeping. It reads the head once, and needs no lease. Only Open decides for
// certain.
func (s *Store) Resumable(ctx context.Context, key string, p Position) (bool, error) {
	h, _, err := s.at(keyID(key)).readHead(ctx)
	if err == nil && (h.seal == 0 || s.id() == "") { // the volume may be missing
		_, err = s.checkIdentity(ctx)
	}
	if err != nil {
		return false, opError("check", key, err)
	}
	if p = p.in(s.id()); h.lacks(p, p.Segment) {
		s.backend.stats.noteRollback(key)
	}
	_, _, ok := h.resume(p, p.Segment)
	return ok, nil
}

// Replay brings a state up to date without a lease, and returns its position. It reads what
// [Store.Export] would, but starts at [Options.Resume] and buffers nothing. It requires
// Reset and Restore, because a checkpoint can overtake it. After an error, discard the state
// unless no callback has run, or keep it as [Options.Progress] describes.
func (s *Store) Replay(ctx context.Context, key string, options Options) (Position, error) {
	p, err := s.replay(ctx, key, options)
	return p, opError("replay", key, err)
}

func (s *Store) replay(ctx context.Context, key string, options Options) (Position, error) {
	if options.Reset == nil || options.Restore == nil {
		return Position{}, &tenure.InvalidError{Field: "Options.Reset or Options.Restore", Value: "nil", Bound: "set"}
	}
	if err := cmp.Or(tenure.ValidateKey(key), options.validate()); err != nil {
		return Position{}, err
	}
	id, err := s.checkIdentity(ctx)
	if err != nil {
		return Position{}, err
	}
	r := &reading{keyStore: s.at(keyID(key)), partial: id.Unfinished}
	options = options.in(id.ID)
	for range readStarts {
		err := r.locate(ctx)
		if err == nil && r.head.lacks(options.Resume, r.end) {
			s.backend.stats.noteRollback(key)
		}
		if err != nil || r.head.empty() {
			return Position{}, cmp.Or(err, ErrNotFound)
		}
		at, err := r.replayTo(ctx, r.head, r.end, options)
		if err == nil {
			return r.head.position(id.ID, at), nil
		}
		if errors.Is(err, ErrDamaged) {
			err = r.confirm(ctx, err)
		}
		if err != errOutrun {
			return Position{}, err
		}
		options.Resume = nowhere
		if at != (position{}) {
			options.Resume = r.head.position(id.ID, at)
		}
	}
	return Position{}, errOutrun
}
