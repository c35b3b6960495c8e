package fsm

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"time"

	"example.com/tenure"
)

// Restore reads a snapshot to the end of r and returns the state that it was
// taken of. What the state is depends on the snapshot alone.
//
// It checks all it reads, last of all the checksums of the file and of the
// state. An error says what is wrong with which record, and is one of
// [ErrChecksum], [ErrUnknown] and [ErrMalformed], or comes from r. What a bad
// snapshot makes it allocate is bounded by 20 MB, and a page of 20 KB for each
// record that there is.
func Restore(r io.Reader, options ...Option) (*State, error) {
	in := &restoring{source: newSource(r), state: New(options...)}
	if err := in.readAll(); err != nil {
		return nil, fmt.Errorf("snapshot: %w", err)
	}
	return in.state, nil
}

// A restoring is a state on its way from a snapshot.
type restoring struct {
	*source
	state  *State
	owners []string // in order of their first record

	key   [tenure.MaxKeyBytes]byte
	owner [tenure.MaxOwnerBytes]byte
	id    [tenure.MaxRequestIDBytes]byte
}

func (in *restoring) readAll() error {
	if err := in.readGlobals(); err != nil {
		return err
	}
	last := int64(-1)
	for in.err == nil {
		next := in.uvarint()
		if next == 0 {
			break
		}
		if next > uint64(MaxRecords-1-last) {
			in.fail("slot %d after the one before: at most %d are allowed", next, MaxRecords)
			break
		}
		last += int64(next)
		if err := in.readRecord(uint32(last)); err != nil {
			return fmt.Errorf("record at slot %d: %w", last, err)
		}
	}
	return in.readChecksums()
}

func (in *restoring) readGlobals() error {
	var start [len(magic)]byte
	if string(in.bytes(start[:])) != magic && in.err == nil {
		return fmt.Errorf("%w: it doesn't start like one", ErrChecksum)
	}
	g := &in.state.globals
	if g.version = in.byte(); in.err == nil {
		if err := checkVersion(g.version); err != nil {
			return err
		}
	}
	g.clusterID = string(in.text(in.id[:]))
	g.largest = in.duration(in.uvarint(), tenure.MaxTTL)
	g.window = in.duration(in.uvarint(), tenure.MaxTTL)
	g.index, g.serials, g.floor, g.base = in.uvarint(), in.uvarint(), in.uvarint(), in.uvarint()
	flags := in.byte()
	g.marked, g.frozen, g.pinned = flags&flagMarked != 0, flags&flagFrozen != 0, flags&flagPinned != 0
	if flags&flagSpent != 0 {
		if g.spent = in.uvarint(); g.spent == 0 {
			in.fail("a one-off epoch of 0")
		}
	}
	bootstrapped := g.clusterID != ""
	switch {
	case bootstrapped && (ValidateClusterID(g.clusterID) != nil || g.largest < tenure.MinTTL):
		in.fail("cluster id %q with a largest ttl of %v", g.clusterID, g.largest)
	case !bootstrapped && (g.largest != 0 || g.serials != 0 || g.floor != 0 || g.spent != 0 || g.base != 0):
		in.fail("a cluster without an id that has granted something")
	case flags >= flagEnd, g.pinned && (!g.frozen || g.version < version2),
		(g.marked || g.window != 0 || g.frozen && g.version < version2) && g.base == 0:
		in.fail("flags %#x and window %v with epoch base %d", flags, g.window, g.base)
	case max(g.floor, g.spent, g.base) > tenure.MaxEpoch:
		in.fail("forgotten floor %d, one-off epoch %d, epoch base %d: at most %d is allowed", g.floor, g.spent, g.base, uint64(tenure.MaxEpoch))
	}
	return in.err
}

// readRecord reads a record after its slot.
func (in *restoring) readRecord(slot uint32) error {
	var t texts
	var e epochs
	var g grant
	t.key = in.text(in.key[:])
	t.owner = in.readOwner()
	t.id = in.text(in.id[:])
	for _, number := range e.numbers() {
		*number = in.uvarint()
	}
	if ago := in.uvarint(); ago != 0 {
		g.index = in.state.index - (ago - 1)
		word, bits := in.uvarint(), in.state.modeBits()
		g.ttl, g.mode = milliseconds(in.duration(word>>bits, in.state.largest)), mode(word&(1<<bits-1))
	}
	if in.err == nil {
		in.checkRecord(t, e, g)
	}
	if in.err == nil {
		in.state.slots.takeAt(slot)
		in.state.create(slot, t, e, g)
	}
	return in.err
}

func (in *restoring) readOwner() []byte {
	at := in.uvarint()
	switch {
	case at < uint64(len(in.owners)):
		return append(in.owner[:0], in.owners[at]...)
	case at > uint64(len(in.owners)):
		in.fail("owner %d of %d", at, len(in.owners))
		return nil
	}
	owner := in.text(in.owner[:])
	if _, known := in.state.owners.find(owner); known {
		in.fail("owner %q is listed twice", owner)
	}
	in.owners = append(in.owners, string(owner))
	return owner
}

func (in *restoring) checkRecord(t texts, e epochs, g grant) {
	s := in.state
	if err := cmp.Or(validateTexts(t), tenure.ValidateEpoch(e.epoch)); err != nil {
		in.fail("%w", err)
		return
	}
	_, known := s.find(t.key)
	switch {
	case known:
		in.fail("a second record of key %q", t.key)
	case e.forgotten > e.epoch:
		in.fail("forgotten epoch %d of epoch %d", e.forgotten, e.epoch)
	case e.serial == 0 || e.serial > s.serials:
		in.fail("tenure %d of %d", e.serial, s.serials)
	case g.index > s.index || (g.index == 0) != (g.ttl == 0):
		in.fail("grant index %d with ttl %v, after entry %d", g.index, g.duration(), s.index)
	case g.ttl != 0 && g.duration() < tenure.MinTTL:
		in.fail("ttl %v: at least %v is allowed", g.duration(), tenure.MinTTL)
	case g.index != 0 && s.marked:
		in.fail("a tenure that stands beside the restore marker")
	}
}

func (in *restoring) readChecksums() error {
	var words [12]byte
	checksum := binary.LittleEndian.Uint64(in.bytes(words[:8]))
	sum := in.sum()
	stored := binary.LittleEndian.Uint32(in.bytes(words[8:]))
	switch {
	case in.err != nil:
		return in.err
	case sum != stored:
		return fmt.Errorf("%w: of the file it is %08x, and %08x is stored", ErrChecksum, sum, stored)
	case in.state.Checksum() != checksum:
		return fmt.Errorf("%w: of the state it is %016x, and %016x is stored", ErrChecksum, in.state.Checksum(), checksum)
	case !in.atEnd():
		in.fail("it goes on after its end")
		return in.err
	}
	return nil
}

// duration returns so many milliseconds, at most the given.
func (s *source) duration(ms uint64, most time.Duration) time.Duration {
	if ms > uint64(most/time.Millisecond) {
		s.fail("a ttl of %d ms: at most %v is allowed", ms, most)
		return 0
	}
	return time.Duration(ms) * time.Millisecond
}

// A source reads a snapshot from a reader, a buffer at a time, and keeps the
// CRC32C of what was read. After a failure it reads zeros.
type source struct {
	from   io.Reader
	buffer []byte
	at     int // what was read of the buffer
	summed int // what of the buffer is in the crc
	crc    uint32
	err    error
}

func newSource(r io.Reader) *source {
	return &source{from: r, buffer: make([]byte, 0, 64<<10)}
}

func (s *source) fail(format string, args ...any) {
	if s.err == nil {
		s.err = fmt.Errorf("%w: "+format, append([]any{ErrMalformed}, args...)...)
	}
}

// sum returns the CRC32C of all that was read.
func (s *source) sum() uint32 {
	s.crc = crc32.Update(s.crc, castagnoli, s.buffer[s.summed:s.at])
	s.summed = s.at
	return s.crc
}

// fill reads more into the empty buffer, and reports whether there was more.
func (s *source) fill() bool {
	if s.err != nil {
		return false
	}
	s.sum()
	n, err := io.ReadAtLeast(s.from, s.buffer[:cap(s.buffer)], 1)
	s.buffer, s.at, s.summed = s.buffer[:n], 0, 0
	if n == 0 && err != nil && !errors.Is(err, io.EOF) {
		s.err = fmt.Errorf("read: %w", err)
	}
	return n > 0
}

// atEnd reports whether nothing is left to read.
func (s *source) atEnd() bool {
	return s.err == nil && s.at == len(s.buffer) && !s.fill() && s.err == nil
}

// byte reads one byte.
func (s *source) byte() byte {
	if s.at == len(s.buffer) && !s.fill() || s.err != nil {
		s.fail("it ends too early")
		return 0
	}
	b := s.buffer[s.at]
	s.at++
	return b
}

// bytes fills a buffer and returns it.
func (s *source) bytes(into []byte) []byte {
	for rest := into; len(rest) > 0; {
		if s.at == len(s.buffer) && !s.fill() || s.err != nil {
			s.fail("it ends too early")
			clear(rest)
			break
		}
		n := copy(rest, s.buffer[s.at:])
		s.at += n
		rest = rest[n:]
	}
	return into
}

// uvarint reads a varint, and fails on one that is longer than it need be.
func (s *source) uvarint() uint64 {
	var x uint64
	for shift := 0; shift < 64; shift += 7 {
		b := s.byte()
		if shift == 63 && b > 1 {
			break
		}
		x |= uint64(b&0x7f) << shift
		if b < 0x80 {
			if b == 0 && shift > 0 {
				s.fail("a varint longer than it need be")
			}
			return x
		}
	}
	s.fail("a varint of more than 64 bits")
	return 0
}

// text reads a length and so many bytes, at most as many as buffer holds.
func (s *source) text(buffer []byte) []byte {
	n := s.uvarint()
	if n > uint64(len(buffer)) {
		s.fail("a text of %d bytes: at most %d are allowed", n, len(buffer))
		return nil
	}
	return s.bytes(buffer[:n])
}
