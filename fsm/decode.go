package fsm

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"time"
)

// DecodeEntry returns the commands of a log entry. [AppendVersion] makes the same
// bytes of them. The errors are those of [State.Apply]; what an entry makes it
// allocate is bounded by [MaxCommands] and the entry's length.
func DecodeEntry(entry []byte) ([]Command, error) {
	var t items
	n, err := t.check(entry)
	if err != nil {
		return nil, err
	}
	owners := make([]string, len(t.owners)) // each is made once, and shared
	for i, owner := range t.owners {
		owners[i] = string(owner)
	}
	commands := make([]Command, 0, n)
	for t.rewind(); t.next(); {
		owner, successor := "", ""
		if shapes[t.head.form].owner {
			owner = owners[t.head.owner]
		}
		if t.head.form == releaseTo {
			successor = owners[t.head.next]
		}
		commands = append(commands, t.item.command(owner, successor))
	}
	return commands, nil
}

// Peek returns the first command of an entry from outside, and how many it has. It makes
// none of the others, so that its caller can look first whether there is memory for them.
// The errors are those of [DecodeEntry]. Besides, it refuses commands by number: only a
// leader makes them, and a few bytes can stand for [MaxCommands].
func Peek(entry []byte) (first Command, n int, err error) {
	t := items{outside: true}
	if n, err = t.check(entry); err != nil || n == 0 {
		return Command{}, 0, err
	}
	t.rewind()
	t.next()
	return t.item.command(string(t.item.owner), string(t.item.successor)), n, nil
}

func (c *item) command(owner, successor string) Command {
	return Command{
		Kind:       c.kind,
		Key:        string(c.key),
		Owner:      owner,
		RequestID:  string(c.id),
		Epoch:      c.epoch,
		TTL:        time.Duration(c.ttl),
		Evidence:   c.evidence,
		OneOff:     c.oneOff,
		Unrecorded: c.unrecorded,
		Discard:    c.discard,
		Prune:      c.prune,
		NoData:     c.noData,
		Number:     c.number,
		Successor:  successor,
		Settings:   c.settings,
	}
}

// texts are the names in a command or a record.
type texts struct{ key, owner, id []byte }

// An item is a [Command] as it is read from an entry. Its texts are part of the
// entry, and it changes with the next one.
type item struct {
	kind Kind
	texts
	epoch      uint64
	ttl        time.Duration
	evidence   Evidence
	oneOff     bool
	unrecorded bool
	discard    bool
	prune      bool
	noData     bool
	number     Number
	successor  []byte
	settings   Settings
}

// An items reads the commands of an entry one by one, and allocates nothing
// once it has read a few. The zero items is ready; check comes first.
type items struct {
	item item // the present one

	owners [][]byte
	used   []bool // the owners that a run has named
	rest   reading
	start  reading // where the runs start

	outside bool  // the entry is of no leader
	version uint8 // of the entry

	head  head
	left  uint64 // items that the run still has
	part  stretch
	more  uint64 // numbers that the stretch still has
	begun bool   // a stretch of the run was read
	total int
}

// CheckEntry reports an entry whose checksum is wrong, or whose version is
// unknown. It doesn't look at the commands, and allocates nothing if all is
// well: it is for whoever stores entries or passes them on.
func CheckEntry(entry []byte) error {
	body := len(entry) - crc32.Size
	if body < 1 {
		return fmt.Errorf("%w: %d bytes are no entry", ErrChecksum, len(entry))
	}
	stored, sum := binary.LittleEndian.Uint32(entry[body:]), crc32.Checksum(entry[:body], castagnoli)
	if stored != sum {
		return fmt.Errorf("%w: it is %08x, and %08x is stored", ErrChecksum, sum, stored)
	}
	return checkVersion(entry[0])
}

// checkVersion refuses what a newer program wrote.
func checkVersion(version uint8) error {
	if version < FirstVersion || version > newestVersion {
		return fmt.Errorf("%w: version %d, and this program knows %d to %d: use a newer one", ErrUnknown, version, FirstVersion, newestVersion)
	}
	return nil
}

// check reads all of an entry and returns how many commands it has.
func (t *items) check(entry []byte) (int, error) {
	if err := CheckEntry(entry); err != nil {
		return 0, err
	}
	t.version = entry[0]
	t.readOwners(entry[1 : len(entry)-crc32.Size])
	t.rewind()
	for t.next() {
		t.skipStretch()
	}
	if t.rest.err == nil && slices.Contains(t.used, false) {
		t.rest.fail("an owner that no command names")
	}
	return t.total, t.rest.err
}

func (t *items) readOwners(body []byte) {
	t.start = reading{rest: body}
	t.owners, t.used = t.owners[:0], t.used[:0]
	n := t.start.uvarint()
	if n > 2*MaxCommands { // a command names two at most
		t.start.fail("too many owners")
	}
	for ; n > 0 && t.start.err == nil; n-- {
		owner := t.start.text()
		if last := len(t.owners) - 1; last >= 0 && bytes.Compare(t.owners[last], owner) >= 0 {
			t.start.fail("owners out of order")
		}
		t.owners, t.used = append(t.owners, owner), append(t.used, false)
	}
}

// rewind goes back to the first command of an entry that was checked.
func (t *items) rewind() {
	t.rest, t.head, t.left, t.total = t.start, head{}, 0, 0
	t.more = 0
}

// release lets go of the entry.
func (t *items) release() {
	clear(t.owners)
	*t = items{owners: t.owners[:0], used: t.used[:0]}
}

// next reads the next command and reports whether there was one.
func (t *items) next() bool {
	if t.more > 0 {
		t.nextInStretch()
		return true
	}
	if t.left == 0 {
		if len(t.rest.rest) == 0 {
			return false
		}
		t.readHead()
	}
	t.left--
	t.total++
	if shapes[t.head.form].number {
		t.readNumber()
	} else {
		t.readItem()
	}
	return t.rest.err == nil
}

// readHead reads the head of a run.
func (t *items) readHead() {
	r := &t.rest
	h := head{form: form(r.byte())}
	if h.form == 0 || h.form >= formEnd || h.form == releasePruned && t.version < version2 {
		r.fail("") // what it fails with is replaced
		r.err = fmt.Errorf("%w: command of form %d", ErrUnknown, h.form)
		h.form = changeCluster
	}
	t.left = r.uvarint()
	shape := &shapes[h.form]
	t.item = item{kind: shape.kind}
	if shape.owner {
		h.owner = r.uvarint()
		t.item.owner = t.owner(h.owner)
	}
	if shape.ttl {
		h.ttl = r.uvarint()
		t.item.ttl = r.duration(h.ttl)
	}
	if shape.kind == Acquire {
		h.flags = t.flags(askOneOff | askUnrecorded | askDiscard)
		t.item.oneOff, t.item.unrecorded, t.item.discard = h.flags&askOneOff != 0, h.flags&askUnrecorded != 0, h.flags&askDiscard != 0
	}
	if h.form == acquireMarked {
		h.marker = r.uvarint()
		t.item.evidence.Marker = h.marker
		if h.marker == 0 {
			r.fail("evidence of no marker")
		}
	}
	if h.form == releaseTo {
		h.next = r.uvarint()
		if t.item.successor = t.owner(h.next); len(t.item.successor) == 0 {
			r.fail("a hand-over to nobody")
		}
	}
	switch {
	case t.left == 0:
		r.fail("an empty run")
	case t.outside && shape.number:
		r.fail("a number, which only a leader gives")
	case t.left > uint64(MaxCommands-t.total):
		r.fail("too many commands")
	case h == t.head:
		r.fail("a run in two parts")
	}
	t.head, t.more, t.begun = h, 0, false
}

func (t *items) owner(at uint64) []byte {
	if at >= uint64(len(t.owners)) {
		t.rest.fail("an owner that is not listed")
		return nil
	}
	t.used[at] = true
	return t.owners[at]
}

func (t *items) readItem() {
	r, c := &t.rest, &t.item
	if t.head.form == changeCluster {
		t.readSettings()
		return
	}
	c.key = r.text()
	switch t.head.form {
	case acquireFree, acquireMarked:
		c.id = r.text()
	case releaseRequest:
		if c.id = r.text(); len(c.id) == 0 {
			r.fail("a release that names no tenure")
		}
	case acquireExpired:
		c.id = r.text()
		r.evidence(&c.evidence)
		if c.evidence == (Evidence{}) {
			r.fail("evidence of nothing")
		}
	case releaseExpired:
		if r.evidence(&c.evidence); c.evidence.GrantIndex == 0 {
			r.fail("evidence of no grant")
		}
	case releasePruned:
		r.evidence(&c.evidence)
		c.prune, c.noData = true, r.flag()
	case releaseTo:
		c.epoch = r.uvarint()
		c.id = r.text()
	default:
		c.epoch = r.uvarint()
	}
}

// nextInStretch is next for a number that follows the present one in its stretch.
func (t *items) nextInStretch() {
	t.left--
	t.total++
	t.more--
	t.item.number.Slot++
	t.item.number.Serial++
}

// readNumber reads the first number of a stretch.
func (t *items) readNumber() {
	var before *stretch
	if t.begun {
		before = &t.part
	}
	t.part = t.rest.stretch(before, t.left+1)
	t.item.number, t.more, t.begun = t.part.first, t.part.more, true
}

// skipStretch skips the remaining numbers of a stretch, which were checked with its first one.
func (t *items) skipStretch() {
	t.left -= t.more
	t.total += int(t.more)
	t.more = 0
}

func (t *items) readSettings() {
	r, s := &t.rest, &t.item.settings
	s.ClusterID = string(r.text())
	s.LargestTTL = r.duration(r.uvarint())
	s.EpochBase = r.uvarint()
	s.ClearMarker = r.uvarint()
	s.Version = r.byte()
	flags := t.flags(floorResume | floorStop)
	s.ResumeFloor, s.StopFloor = flags&floorResume != 0, flags&floorStop != 0
}

// flags reads a byte of flags. Version 1 has only the lowest bit of each.
func (t *items) flags(known byte) byte {
	if t.version < version2 {
		return byte(bit(t.rest.flag()))
	}
	flags := t.rest.byte()
	if flags&^known != 0 {
		t.rest.fail("unknown flags")
	}
	return flags
}

// evidence reads a tenure and its grant over those of the item before.
func (r *reading) evidence(e *Evidence) {
	e.Epoch = r.uvarint()
	e.GrantIndex += uint64(unzigzag(r.uvarint()))
}

func (r *reading) flag() bool {
	b := r.byte()
	if b > 1 {
		r.fail("a flag that is neither 0 nor 1")
	}
	return b == 1
}

// duration returns so many milliseconds.
func (r *reading) duration(ms uint64) time.Duration {
	if ms > math.MaxInt64/uint64(time.Millisecond) {
		r.fail("a duration that overflows")
		return 0
	}
	return time.Duration(ms) * time.Millisecond
}

// A reading goes through encoded bytes. After a failure it reads zeros, so that
// errors need only be looked at where a loop or an allocation depends on them.
type reading struct {
	rest []byte
	err  error
}

func (r *reading) fail(what string) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: %s", ErrMalformed, what)
	}
	r.rest = nil
}

func (r *reading) byte() byte {
	if len(r.rest) == 0 {
		r.fail("it ends too early")
		return 0
	}
	b := r.rest[0]
	r.rest = r.rest[1:]
	return b
}

// uvarint reads a varint, and fails on one that is longer than it need be.
func (r *reading) uvarint() uint64 {
	if len(r.rest) > 0 && r.rest[0] < 0x80 {
		b := r.rest[0]
		r.rest = r.rest[1:]
		return uint64(b)
	}
	return r.longUvarint()
}

func (r *reading) longUvarint() uint64 {
	var x uint64
	for shift := 0; shift < 64; shift += 7 {
		b := r.byte()
		if shift == 63 && b > 1 {
			break
		}
		x |= uint64(b&0x7f) << shift
		if b < 0x80 {
			if b == 0 && shift > 0 {
				r.fail("a varint longer than it need be")
				return 0
			}
			return x
		}
	}
	r.fail("a varint of more than 64 bits")
	return 0
}

// text reads a length and so many bytes. They are not copied.
func (r *reading) text() []byte {
	n := r.uvarint()
	if n > uint64(len(r.rest)) {
		r.fail("a text longer than what is left")
		return nil
	}
	text := r.rest[:n:n]
	r.rest = r.rest[n:]
	return text
}
