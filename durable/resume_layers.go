package durable

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
)

const (
	// layeredVersion is the format of a head whose snapshot has bases. After the fields of
	// version 1 it has those of each base, and then the number of bases.
	layeredVersion = 3
	maxLayers      = 256 // adds at most 8 KiB to a head
)

// An extension is a snapshot that adds a layer to the current one.
type extension struct{ io.Reader }

// Extend is like [Log.Checkpoint], but keeps the current snapshot and adds changes to
// its end, so that a large state is not uploaded again. [Options.Restore] reads all layers
// as one stream; with [Options.Resume], it may read only the later ones. changes must
// therefore produce the state after seq from the state after any record since the snapshot.
//
// If there is no snapshot, or it has 256 layers, Extend reads nothing and the error matches
// [ErrCheckpointRequired]. Version 0.2.0 cannot read the key until its next Checkpoint.
func (l *Log) Extend(ctx context.Context, seq uint64, changes io.Reader) error {
	l.mu.Lock()
	s := l.head.snapshot
	l.mu.Unlock()
	switch {
	case changes == nil:
		return opError("extend", l.key, errNilSnapshot)
	case s.epoch == 0 || len(s.bases)+1 >= maxLayers:
		return opError("extend", l.key, fmt.Errorf("%w: the snapshot is absent or has %d layers", ErrCheckpointRequired, maxLayers))
	}
	return l.Checkpoint(ctx, seq, extension{changes})
}

// HasHistory reports whether the key records history, which then keeps every snapshot that
// [Log.Checkpoint] replaces. [Log.Extend] replaces none.
func (l *Log) HasHistory() bool { return l.timed }

// SnapshotEnd reads the last n bytes of the stored snapshot, or all of a shorter one. A caller
// of [Log.Extend] can end each layer with a digest, and compare it before adding the next.
func (l *Log) SnapshotEnd(ctx context.Context, n int) ([]byte, error) {
	l.mu.Lock()
	s := l.head.snapshot
	l.mu.Unlock()
	var end []byte
	for part := s.parts; part > 0 && len(end) < n; part-- {
		s.parts = part
		parts := l.store.fetchParts(ctx, s, part-1)
		last := parts.next()
		end = slices.Concat(last.payload[max(0, len(last.payload)+len(end)-n):], end)
		parts.stop()
		if last.err != nil {
			return nil, opError("read the snapshot of", l.key, last.err)
		}
	}
	return end, nil
}

// layers returns the snapshot's uploads, oldest first. Each numbers its parts from the
// end of the previous one.
func (s snapshot) layers() []snapshot {
	bases := s.bases
	s.bases = nil
	return append(slices.Clip(bases), s)
}

// layerOf returns the upload that holds part n.
func (s snapshot) layerOf(n uint64) snapshot {
	for _, base := range s.bases {
		if n < base.parts {
			return base
		}
	}
	return s
}

// frameHead keeps format 1 for a head without bases.
func frameHead(path string, payload []byte, bases []snapshot) []byte {
	if len(bases) == 0 {
		return frame(path, payload)
	}
	for _, s := range bases {
		payload, _ = binary.Append(payload, binary.BigEndian, []uint64{s.epoch, s.number, s.parts, s.seq})
	}
	return frameAs(layeredVersion, path, binary.BigEndian.AppendUint64(payload, uint64(len(bases))))
}

func unframeHead(path string, data []byte) (payload []byte, bases []snapshot, err error) {
	if len(data) < prefixBytes || binary.BigEndian.Uint32(data[len(magic):]) != layeredVersion {
		payload, err = unframe(path, data)
		return payload, nil, err
	}
	if payload, err = unframeAs(layeredVersion, path, data); err != nil {
		return nil, nil, err
	}
	const baseBytes = 4 * 8
	end := len(payload) - 8
	if end < baseBytes || binary.BigEndian.Uint64(payload[end:])-1 >= uint64(end/baseBytes) {
		return nil, nil, damagedError(path, "invalid number of layers")
	}
	start := end - baseBytes*int(binary.BigEndian.Uint64(payload[end:]))
	for b := range slices.Chunk(payload[start:end], baseBytes) {
		field := func(i int) uint64 { return binary.BigEndian.Uint64(b[8*i:]) }
		bases = append(bases, snapshot{epoch: field(0), number: field(1), parts: field(2), seq: field(3)})
	}
	return payload[:start], bases, nil
}
