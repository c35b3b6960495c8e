package durable

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"os"
	"sync"
)

// spoolMemory is how much of a key Export and Restore keep in memory.
const spoolMemory = 16 << 20

// Export passes a key's snapshot and records to options.Restore and options.Apply, like
// [Store.Open], but needs no lease, writes nothing and does not disturb the owner. It
// includes every record that was acknowledged before the call, and may include later or
// unacknowledged ones. It does not know whether the lease cluster has forgotten the key.
//
// The callbacks run after the whole key has been read and verified. A key above 16 MiB
// is buffered in [os.TempDir]. It does not resume; see [Store.Replay].
func (s *Store) Export(ctx context.Context, key string, options Options) (KeyInfo, error) {
	info, err := s.export(ctx, key, options)
	return info, opError("export", key, err)
}

func (s *Store) export(ctx context.Context, key string, options Options) (KeyInfo, error) {
	if err := options.validate(); err != nil {
		return KeyInfo{}, err
	}
	sp := newSpool(0)
	defer sp.close()
	info, err := s.readKey(ctx, key, &sp.reading)
	if err != nil {
		return info, err
	}
	if err := options.reset(); err != nil {
		return info, err
	}
	if sp.head.snapshot.epoch != 0 {
		if options.Restore == nil {
			return info, errNoRestore
		}
		if err := options.Restore(sp.snapshot()); err != nil {
			return info, fmt.Errorf("restore the snapshot: %w", err)
		}
	}
	for segment, err := range sp.records() {
		if err = cmp.Or(err, ctx.Err()); err == nil {
			err = options.applySegment(segment)
		}
		if err != nil {
			return info, err
		}
	}
	return info, nil
}

// A spool is a reading that keeps the payloads, because it may have to start again and
// its consumer cannot.
type spool struct {
	reading

	mu       sync.Mutex
	size     int64
	file     *os.File
	payloads map[object]*io.SectionReader
}

func newSpool(upTo uint64) *spool {
	sp := &spool{payloads: make(map[object]*io.SectionReader)}
	sp.upTo, sp.keep = upTo, sp.add
	return sp
}

func (sp *spool) add(_ context.Context, o object, payload []byte) (err error) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	size := int64(len(payload))
	if sp.size += size; sp.size <= spoolMemory {
		sp.payloads[o] = io.NewSectionReader(bytes.NewReader(payload), 0, size)
		return nil
	}
	if sp.file == nil {
		if sp.file, err = os.CreateTemp("", "tenure-"); err != nil {
			return fmt.Errorf("buffer the key: %w", err)
		}
		_ = os.Remove(sp.file.Name()) // so that a crash leaves no data; Windows does it in close
	}
	offset, err := sp.file.Seek(0, io.SeekCurrent)
	if err == nil {
		_, err = sp.file.Write(payload)
	}
	if err != nil {
		return fmt.Errorf("buffer the key: %w", err)
	}
	sp.payloads[o] = io.NewSectionReader(sp.file, offset, size)
	return nil
}

func (sp *spool) close() {
	if sp.file != nil {
		_ = sp.file.Close()
		_ = os.Remove(sp.file.Name())
	}
}

func (sp *spool) snapshot() io.Reader {
	var parts []io.Reader
	for n := range sp.head.snapshot.parts {
		parts = append(parts, sp.payloads[sp.head.snapshot.part(n)])
	}
	return io.MultiReader(parts...)
}

// records yields the segments, without the records that the snapshot covers or that
// follow upTo.
func (sp *spool) records() iter.Seq2[segment, error] {
	return func(yield func(segment, error) bool) {
		for n := sp.head.first; n < sp.end; n++ {
			o := sp.head.segment(n)
			var s segment
			payload, err := io.ReadAll(sp.payloads[o])
			if err == nil {
				s, err = decodeSegment(sp.path(o), payload)
			}
			if err != nil {
				yield(s, err)
				return
			}
			if sp.upTo != 0 && sp.upTo < s.lastSeq() {
				s.records = s.records[:sp.upTo+1-s.firstSeq]
			}
			s.time = 0
			if !yield(s.after(sp.head.snapshot.seq), nil) {
				return
			}
		}
	}
}
