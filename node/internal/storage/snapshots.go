package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"slices"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/osfile"
)

// guardedSnapshots is the guarded snapshot store. Its calls are not
// watched: writing a large snapshot takes its time and is no stall.
//
// A lack of file descriptors, of memory or of room is no failure here: the call
// returns it, the snapshot before is still there, and Raft tries again.
type guardedSnapshots struct{ g *Guarded }

// isShortage tells what is missing from what is broken.
func isShortage(err error) bool {
	return isLackOfFiles(err) || errors.Is(err, syscall.ENOMEM) || osfile.IsDiskFull(err)
}

// Shortages returns how many calls for snapshots have failed by one.
func (g *Guarded) Shortages() uint64 { return g.shortages.Load() }

// snapshotCall is call for the snapshots.
func (g *Guarded) snapshotCall(op string, f func() error) error {
	var shortage error
	err := g.call(op, func() error {
		err := f()
		if isShortage(err) {
			g.shortages.Add(1)
			shortage, err = fmt.Errorf("%s: %s: %w", g.inner.Name, op, err), nil
		}
		return err
	})
	if err != nil {
		return err
	}
	return shortage
}

// Create begins a snapshot.
func (s guardedSnapshots) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	if err := s.g.StoreTerm(); err != nil {
		return nil, err
	}
	var sink raft.SnapshotSink
	err := s.g.snapshotCall("creating a snapshot", func() (err error) {
		sink, err = s.g.inner.Snapshots.Create(version, index, term, configuration, configurationIndex, trans)
		if err != nil {
			return err
		}
		_, err = sink.Write(sealSnapshot(&raft.SnapshotMeta{
			Version:            version,
			Index:              index,
			Term:               term,
			Configuration:      configuration,
			ConfigurationIndex: configurationIndex,
		}))
		if err != nil {
			err = errors.Join(err, sink.Cancel())
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return &guardedSink{inner: sink, g: s.g}, nil
}

// List returns the snapshots that can be opened, the newest first.
func (s guardedSnapshots) List() ([]*raft.SnapshotMeta, error) {
	all, err := s.all()
	if err != nil {
		return nil, err
	}
	s.g.mu.Lock()
	defer s.g.mu.Unlock()
	var usable []*raft.SnapshotMeta
	for _, meta := range all {
		if _, hidden := s.g.hidden[meta.ID]; !hidden {
			usable = append(usable, meta)
		}
	}
	return usable, nil
}

func (s guardedSnapshots) all() (all []*raft.SnapshotMeta, err error) {
	err = s.g.snapshotCall("listing the snapshots", func() (err error) {
		all, err = s.g.inner.Snapshots.List()
		return err
	})
	return all, err
}

// Open opens a snapshot. One that was reaped since it was listed is an error
// but no failure; one that can't be read is.
func (s guardedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	var meta *raft.SnapshotMeta
	var source *blockReader
	var gone error
	err := s.g.snapshotCall("opening a snapshot", func() (err error) {
		meta, source, err = openSealed(s.g.inner.Snapshots, id)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			gone, err = err, nil
		case err != nil && !isShortage(err):
			err = s.g.damage("snapshot %s: %v", id, err)
		}
		return err
	})
	if err == nil {
		err = gone
	}
	if err != nil {
		return nil, nil, err
	}
	return meta, &guardedSource{inner: source, g: s.g}, nil
}

// guardedSink is a snapshot being written, in blocks with a checksum each.
type guardedSink struct {
	inner raft.SnapshotSink
	g     *Guarded
	block []byte
	count uint64 // of the blocks before
	done  bool
}

// ID returns the snapshot's id.
func (s *guardedSink) ID() string { return s.inner.ID() }

// Write appends to the snapshot.
func (s *guardedSink) Write(p []byte) (n int, err error) {
	for len(p) > 0 {
		if len(s.block) == blockSize {
			if err := s.flush(false); err != nil {
				return n, err
			}
		}
		some := min(len(p), blockSize-len(s.block))
		s.block = append(s.block, p[:some]...)
		n, p = n+some, p[some:]
	}
	return n, nil
}

func (s *guardedSink) flush(last bool) error {
	sealed := binary.BigEndian.AppendUint32(s.block, sumBlock(s.block, s.count, last))
	err := s.g.snapshotCall("writing a snapshot", func() error {
		_, err := s.inner.Write(sealed)
		return err
	})
	s.block, s.count = sealed[:0], s.count+1
	return err
}

// Close ends the snapshot, which counts from then on. It can be called again, as
// Raft does after its state machine did.
func (s *guardedSink) Close() error {
	if s.done {
		return nil
	}
	if err := s.flush(true); err != nil {
		return errors.Join(err, s.Cancel())
	}
	s.done = true
	return s.g.snapshotCall("ending a snapshot", s.inner.Close)
}

// Cancel drops the snapshot, unless it has ended.
func (s *guardedSink) Cancel() error {
	if s.done {
		return nil
	}
	s.done = true
	return s.g.snapshotCall("dropping a snapshot", s.inner.Cancel)
}

// guardedSource is a snapshot being read. Both Raft and its state machine close
// one, so that a second Close must not be taken for a disk that fails.
type guardedSource struct {
	inner  *blockReader
	g      *Guarded
	closed atomic.Bool
}

// Read reads on. Each block is a call of its own: a large snapshot takes many,
// of which none may take long.
func (s *guardedSource) Read(p []byte) (n int, err error) {
	var end error
	err = s.g.snapshotCall("reading a snapshot", func() (err error) {
		n, err = s.inner.Read(p)
		if errors.Is(err, io.EOF) {
			end, err = io.EOF, nil
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	return n, end
}

// Close ends the reading. It can be called again.
func (s *guardedSource) Close() error {
	if s.closed.Swap(true) {
		return nil
	}
	return s.g.snapshotCall("closing a snapshot", s.inner.Close)
}

// Behind the seal a snapshot's content is in blocks, all but the last of them of
// one size, with a checksum behind each that covers its place and whether it is
// the last. So what is read is right as it is read, and nobody has to read a
// whole snapshot before he sends or restores it.
const (
	blockSize  = 64 << 10
	sealedSize = blockSize + sumSize
)

func sumBlock(block []byte, number uint64, last bool) uint32 {
	place := binary.BigEndian.AppendUint64(nil, number<<1)
	if last {
		place[7] |= 1
	}
	return crc32.Update(crc32.Checksum(place, castagnoli), castagnoli, block)
}

// blockReader reads the blocks of a snapshot.
type blockReader struct {
	io.ReadCloser
	sealed []byte // of the present block
	rest   []byte // of it, not read yet
	count  uint64
	last   bool
}

// Read returns io.EOF behind the last block only.
func (r *blockReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.last {
			return 0, io.EOF
		}
		if err := r.next(); err != nil {
			return 0, err
		}
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

func (r *blockReader) next() error {
	if r.sealed == nil {
		r.sealed = make([]byte, sealedSize)
	}
	n, err := io.ReadFull(r.ReadCloser, r.sealed)
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	if n < sumSize {
		return errors.New("it was cut short")
	}
	block, sum := r.sealed[:n-sumSize], binary.BigEndian.Uint32(r.sealed[n-sumSize:])
	r.last = sum == sumBlock(block, r.count, true)
	if !r.last && (n < sealedSize || sum != sumBlock(block, r.count, false)) {
		return fmt.Errorf("its block %d: %w", r.count, errBadSeal)
	}
	r.rest, r.count = block, r.count+1
	return nil
}

// raftSnapshots is the guarded snapshot store as Raft uses it. Raft goes on
// rightly after an error of all calls but Open, whose error it answers with a
// panic when it restores a snapshot for its user.
type raftSnapshots struct{ guardedSnapshots }

// Open ends the goroutine where the stores are down.
func (s raftSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, source, err := s.guardedSnapshots.Open(id)
	return meta, source, exitIfDown(err)
}

// A snapshot's content begins with a seal: what the snapshot is, under a
// checksum. The file store keeps a checksum of the content only, and a flipped
// bit in the index or the configuration beside it would pass.
//
//	magic | length of the rest but the checksum | version | index | term |
//	configuration index | configuration | CRC-32C of all before
const (
	snapshotMagic   = "tsn1"
	sealHead        = len(snapshotMagic) + 4 // magic and length
	sealedFields    = 4 * 8                  // version, index, term, configuration index
	sumSize         = 4
	minSnapshotSeal = sealHead + sealedFields + sumSize
	maxSnapshotSeal = minSnapshotSeal + 1<<20 // a configuration is far smaller
)

// sealSnapshot encodes the seal of a snapshot.
func sealSnapshot(meta *raft.SnapshotMeta) []byte {
	configuration := raft.EncodeConfiguration(meta.Configuration)
	seal := []byte(snapshotMagic)
	seal = binary.BigEndian.AppendUint32(seal, uint32(sealedFields+len(configuration)))
	seal = binary.BigEndian.AppendUint64(seal, uint64(meta.Version))
	seal = binary.BigEndian.AppendUint64(seal, meta.Index)
	seal = binary.BigEndian.AppendUint64(seal, meta.Term)
	seal = binary.BigEndian.AppendUint64(seal, meta.ConfigurationIndex)
	seal = append(seal, configuration...)
	return appendSum(seal)
}

// readSeal reads the seal that a snapshot's content begins with. It returns what
// it says, and its length.
func readSeal(content io.Reader) (meta raft.SnapshotMeta, size int, err error) {
	seal := make([]byte, sealHead)
	if _, err := io.ReadFull(content, seal); err != nil {
		return meta, 0, fmt.Errorf("its seal can't be read: %w", err)
	}
	size = int(binary.BigEndian.Uint32(seal[len(snapshotMagic):])) + sealHead + sumSize
	if string(seal[:len(snapshotMagic)]) != snapshotMagic || size < minSnapshotSeal || size > maxSnapshotSeal {
		return meta, 0, errors.New("it does not begin with a seal")
	}
	seal = append(seal, make([]byte, size-sealHead)...)
	if _, err := io.ReadFull(content, seal[sealHead:]); err != nil {
		return meta, 0, fmt.Errorf("its seal can't be read: %w", err)
	}
	meta, err = parseSeal(seal)
	return meta, size, err
}

func parseSeal(seal []byte) (meta raft.SnapshotMeta, err error) {
	sealed, sum := seal[:len(seal)-sumSize], seal[len(seal)-sumSize:]
	if binary.BigEndian.Uint32(sum) != crc32.Checksum(sealed, castagnoli) {
		return meta, fmt.Errorf("its seal: %w", errBadSeal)
	}
	fields, configuration := sealed[sealHead:sealHead+sealedFields], sealed[sealHead+sealedFields:]
	if err := checkConfiguration(configuration); err != nil {
		return meta, fmt.Errorf("its seal: %w", err)
	}
	meta.Version = raft.SnapshotVersion(binary.BigEndian.Uint64(fields))
	meta.Index = binary.BigEndian.Uint64(fields[8:])
	meta.Term = binary.BigEndian.Uint64(fields[16:])
	meta.ConfigurationIndex = binary.BigEndian.Uint64(fields[24:])
	meta.Configuration = raft.DecodeConfiguration(configuration)
	return meta, nil
}

// openSealed opens a snapshot, whose metadata must be what its seal says, and
// returns its content behind the seal.
func openSealed(store raft.SnapshotStore, id string) (*raft.SnapshotMeta, *blockReader, error) {
	stored, content, err := store.Open(id)
	if err != nil {
		return nil, nil, err
	}
	sealed, size, err := readSeal(content)
	if err == nil && !sameSnapshot(stored, &sealed) {
		err = errors.New("its metadata is not what its seal says")
	}
	if err != nil {
		content.Close()
		return nil, nil, err
	}
	meta := *stored
	meta.Size -= int64(size)
	meta.Size -= (meta.Size + sealedSize - 1) / sealedSize * sumSize
	return &meta, &blockReader{ReadCloser: content}, nil
}

// sameSnapshot compares what is sealed. It compares values and not encodings,
// which another version of Raft could make differently.
func sameSnapshot(a, b *raft.SnapshotMeta) bool {
	return a.Version == b.Version && a.Index == b.Index && a.Term == b.Term &&
		a.ConfigurationIndex == b.ConfigurationIndex && slices.Equal(a.Configuration.Servers, b.Configuration.Servers)
}
