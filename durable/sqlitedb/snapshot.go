package sqlitedb

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/contract"
)

const (
	// A snapshot is due after snapshotRecords records plus one per MiB of the database, when
	// the records are larger than both the database and snapshotLogBytes, or when the stored
	// snapshot exceeds twice the database by shrunkBytes. It is also due after half of the
	// tenures at which a log requires one, and when it would repair a gap in the log.
	snapshotRecords  = 256
	snapshotLogBytes = 4 << 20
	shrunkBytes      = 1 << 20
	snapshotTenures  = 500
	snapshotRetry    = 10 * time.Second

	// A snapshot has at most one layer per MiB. A history keeps every full snapshot, so a key
	// with one has historyLayers, and one more per historyLayerBytes.
	historyLayers     = 32
	historyLayerBytes = 512 << 10

	// A full snapshot is also due when the log has held an expired state for overduePerMiB per MiB
	// of the database. This limits the uploads that a short retention causes.
	overduePerMiB = time.Minute

	snapshotRecordBytes = 64 << 10 // each upload and each download buffers one record
	closeWaitBytes      = 16 << 20 // Close abandons an upload that has more left
)

var errLocalDamage = errors.New("the local file differs from the log")

// A snapshot uploads the database as of one record. The files it reads must not change.
type snapshot struct {
	seq     uint64
	table   pageTable // a copy
	changed []uint32  // the pages that the stored snapshot lacks
	read    func(number uint32, page []byte) error
	overdue bool // it must replace the stored snapshot

	abandoned atomic.Bool
	done      chan struct{} // closed once table.stored and err are final
	err       error
}

func (s *shipper) snapshotDue() bool {
	size, stored := s.image.size(), s.image.stored
	return s.snapshot == nil && time.Now().After(s.retryAfter) &&
		(s.log.Backlog() >= snapshotRecords+uint64(size>>20) || stored.LogBytes >= max(size, snapshotLogBytes) ||
			stored.SnapshotBytes > 2*size+shrunkBytes || s.log.Tenures() >= snapshotTenures || s.log.HasGap() || s.overdue())
}

func (s *shipper) overdue() bool {
	return s.log.Overdue() > time.Duration(s.image.size()>>10)*overduePerMiB>>10
}

// newSnapshot captures the state at the end of the log.
func (s *shipper) newSnapshot(read func(uint32, []byte) error) *snapshot {
	m := s.image
	table := pageTable{pageSize: m.pageSize, sums: slices.Clone(m.sums), base: m.base, stored: m.stored}
	defer clear(m.dirty)
	return &snapshot{seq: s.log.Position().Seq, table: table, changed: m.dirtyPages(), read: read, overdue: s.overdue(), done: make(chan struct{})}
}

// beginSnapshot starts an upload in the background. The follower must be frozen, and
// stay so until endSnapshot.
func (s *shipper) beginSnapshot() {
	f, frames, pageCount := s.follower, s.follower.frames, s.follower.pageCount
	var inWAL map[uint32]uint32
	s.snapshot = s.newSnapshot(func(number uint32, page []byte) (err error) {
		if inWAL == nil {
			if inWAL, err = f.lastFrames(0, frames, pageCount); err != nil {
				return err
			}
		}
		if frame, ok := inWAL[number]; ok {
			return f.readFrame(frame, page)
		}
		return s.image.readPage(number, page)
	})
	go s.snapshot.upload(s.lease.Context(), s.log)
}

// snapshotNow writes a snapshot before SQLite has the file.
func (s *shipper) snapshotNow(ctx context.Context) error {
	p := s.newSnapshot(s.image.readPage)
	s.snapshot = p
	p.upload(ctx, s.log)
	_ = s.endSnapshot() // it returns p.err or nil
	return p.err
}

// endSnapshot waits for the upload. A failure loses nothing, so it is retried later
// unless the log or the local file is unusable.
func (s *shipper) endSnapshot() error {
	p, stored := s.snapshot, &s.image.stored
	<-p.done
	s.snapshot = nil
	switch {
	case p.err == nil:
		*stored = storedSize{stored.LogBytes - p.table.stored.LogBytes, p.table.stored.SnapshotBytes, p.table.stored.Layers}
		s.image.base = baseline{p.seq, p.table.sums}
	case errors.Is(p.err, durable.ErrBroken), errors.Is(p.err, errLocalDamage):
		return p.err
	default:
		s.image.markDirty(p.changed)
		s.retryAfter = time.Now().Add(snapshotRetry)
	}
	return nil
}

// finished reports whether there is an upload, and it has ended.
func (p *snapshot) finished() bool {
	if p == nil {
		return false
	}
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// upload adds the changed pages to the stored snapshot as a layer. It replaces the
// snapshot instead once that would be twice the database's size, or have too many
// layers. Records, layers and replacements thus each cost at most the changed pages.
// It also replaces a snapshot that it cannot check by its digest, or that has lost a part.
func (p *snapshot) upload(ctx context.Context, log *durable.Log) {
	defer close(p.done)
	size, stored := p.table.size(), &p.table.stored
	extends, err := p.extendsStored(ctx, log)
	p.err = err
	if err != nil {
		return
	}
	layerFits := stored.Layers<<20 < size
	if log.HasHistory() {
		layerFits = !p.overdue && stored.Layers < historyLayers+size/historyLayerBytes
	}
	if added := int64(len(p.changed)) * int64(p.table.pageSize); extends && stored.SnapshotBytes+added < 2*size && layerFits {
		if p.err = log.Extend(ctx, p.seq, p.layer(p.changed)); !errors.Is(p.err, durable.ErrCheckpointRequired) && !errors.Is(p.err, durable.ErrDamaged) {
			return
		}
	}
	stored.SnapshotBytes, stored.Layers = 0, 0
	state := p.allPages()
	if p.overdue {
		state = contract.Unchanged{Reader: state}
	}
	p.err = log.Checkpoint(ctx, p.seq, state)
}

func (p *snapshot) allPages() io.Reader {
	all := make([]uint32, len(p.table.sums))
	for i := range all {
		all[i] = uint32(i + 1)
	}
	return p.layer(all)
}

func (p *snapshot) layer(numbers []uint32) io.Reader {
	p.table.stored.Layers++
	return &layerReader{snapshot: p, numbers: numbers, record: record{flags: flagFirst, pageSize: p.table.pageSize, pageCount: uint32(len(p.table.sums))}}
}

// A layerReader streams pages and then the digest as records. It fails on a page that differs from the log.
type layerReader struct {
	*snapshot
	numbers []uint32 // not yet read
	record  record
	unread  []byte
	ended   bool
}

func (l *layerReader) Read(b []byte) (int, error) {
	if len(l.unread) == 0 {
		if err := l.fill(); err != nil {
			return 0, err
		}
	}
	n := copy(b, l.unread)
	l.unread = l.unread[n:]
	return n, nil
}

func (l *layerReader) fill() error {
	r := &l.record
	switch {
	case l.ended:
		return io.EOF
	case len(l.numbers) == 0 && r.flags != flagFirst:
		l.unread, l.ended = digestRecord(r.pageSize, l.table.sums).encode(), true
		l.table.stored.SnapshotBytes += int64(len(l.unread))
		return nil
	case l.abandoned.Load() && len(l.numbers) > closeWaitBytes/r.pageSize:
		return errors.New("abandoned")
	}
	defer r.reset()
	count := min(len(l.numbers), snapshotRecordBytes/r.pageSize)
	r.reserve(count)
	for _, number := range l.numbers[:count] {
		page := r.add(number)
		if err := l.read(number, page); err != nil {
			return err
		}
		if crc32.Checksum(page, castagnoli) != l.table.sums[number-1] {
			return fmt.Errorf("%w in page %d", errLocalDamage, number)
		}
	}
	l.numbers, l.unread = l.numbers[count:], r.encode()
	l.table.stored.SnapshotBytes += r.size()
	return nil
}
