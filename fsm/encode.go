package fsm

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"time"
)

// NewestVersion returns the newest version of entries and snapshots that this program
// knows. It reads all from [FirstVersion] on, for ever, and writes the one that
// the cluster was finalized to, which all its members know: see
// [Settings.Version]. A later release may raise it.
func NewestVersion() uint8 { return newestVersion }

const newestVersion = 2

// FormatVersion is the same as [FirstVersion].
//
// Deprecated: use [NewestVersion].
const FormatVersion = 1

// version2 changes the rules for dropping records (see retention.go). In entries it
// adds the form releasePruned and the flags askUnrecorded, askDiscard and floorStop.
// In snapshots it adds flagPinned and a bit in each grant.
const version2 = 2

// Flags in the head of a run of acquires.
const (
	askOneOff = 1 << iota
	askUnrecorded
	askDiscard
)

// Flags at the end of a Cluster command.
const (
	floorResume = 1 << iota
	floorStop
)

// FirstVersion is the version that every program knows.
//
// An entry is the version byte, the owners that its commands name, the commands
// in runs, and the CRC32C of all that, least byte first. All numbers are
// minimal varints.
//
//	entry  = version owners run* crc
//	owners = count (length bytes)*       in order of their bytes, each once
//	run    = form count [owner] [ttl] [flags] [marker] [successor] item*count
//
// A run is a longest sequence of commands that agree in all that its head
// says: form, owner (its place among the owners), TTL in milliseconds, the flags
// of acquires, number of the restore marker, successor (as the owner). See [form] for what the items are. So there is one
// encoding of any commands, and every other is refused.
//
// Whatever the version, an entry ends with this checksum.
const FirstVersion = 1

// MaxCommands is how many commands an entry can have.
const MaxCommands = 1 << 16

// A form is what a command looks like in an entry.
type form uint8

const (
	acquireFree    form = iota + 1 // key, request id
	acquireExpired                 // key, request id, evidence: epoch, grant index less that of the item before
	acquireMarked                  // key, request id; the evidence is the restore marker in the run's head
	renewKey                       // key, epoch
	renewNumber                    // numbers by stretches, see [stretch]
	releaseKey                     // key, epoch
	releaseRequest                 // key, request id
	releaseNumber                  // numbers
	forgetKey                      // key, epoch
	forgetNumber                   // numbers
	changeCluster                  // cluster id, largest TTL, epoch base, marker to clear, version, flags
	releaseTo                      // key, epoch, the successor's request id
	releaseExpired                 // key, evidence as in acquireExpired
	releasePruned                  // key, evidence as in acquireExpired, 1 if the key has no data
	formEnd
)

// A shape says what a form's head and items hold.
type shape struct {
	kind               Kind
	owner, ttl, number bool
}

var shapes = [formEnd]shape{
	acquireFree:    {kind: Acquire, owner: true, ttl: true},
	acquireExpired: {kind: Acquire, owner: true, ttl: true},
	acquireMarked:  {kind: Acquire, owner: true, ttl: true},
	renewKey:       {kind: Renew, owner: true, ttl: true},
	renewNumber:    {kind: Renew, ttl: true, number: true},
	releaseKey:     {kind: Release, owner: true},
	releaseRequest: {kind: Release, owner: true},
	releaseNumber:  {kind: Release, number: true},
	forgetKey:      {kind: Forget, owner: true},
	forgetNumber:   {kind: Forget, number: true},
	changeCluster:  {kind: Cluster},
	releaseTo:      {kind: Release, owner: true, ttl: true},
	releaseExpired: {kind: Release},
	releasePruned:  {kind: Release},
}

// A head is what the items of a run share.
type head struct {
	form   form
	owner  uint64 // its place among the entry's owners
	ttl    uint64 // milliseconds
	flags  byte
	marker uint64
	next   uint64 // the successor's place among the owners
}

// formOf returns the form in which a command is written.
func formOf(c *Command) (form, error) {
	byNumber := c.Number != (Number{})
	switch {
	case c.Kind == Acquire && c.Evidence == (Evidence{}):
		return acquireFree, nil
	case c.Kind == Acquire && c.Evidence.Marker == 0:
		return acquireExpired, nil
	case c.Kind == Acquire && c.Evidence == (Evidence{Marker: c.Evidence.Marker}):
		return acquireMarked, nil
	case c.Kind == Acquire:
		return 0, fmt.Errorf("acquire of %q: its evidence names a tenure and the restore marker", c.Key)
	case c.Kind == Cluster:
		return changeCluster, nil
	case c.Kind == Release && c.Prune:
		return releasePruned, nil
	case c.Kind == Release && c.Successor != "":
		return releaseTo, nil
	case c.Kind == Release && c.Evidence.GrantIndex != 0:
		return releaseExpired, nil
	case byNumber && c.Number.Serial == 0:
		return 0, fmt.Errorf("number %v: the serial must not be 0", c.Number)
	case c.Kind == Renew && byNumber:
		return renewNumber, nil
	case c.Kind == Renew:
		return renewKey, nil
	case c.Kind == Release && byNumber:
		return releaseNumber, nil
	case c.Kind == Release && c.Epoch == 0 && c.RequestID != "":
		return releaseRequest, nil
	case c.Kind == Release:
		return releaseKey, nil
	case c.Kind == Forget && byNumber:
		return forgetNumber, nil
	case c.Kind == Forget:
		return forgetKey, nil
	}
	return 0, fmt.Errorf("%w: command of kind %d", ErrUnknown, c.Kind)
}

// wholeMilliseconds returns a TTL as an entry has it.
func wholeMilliseconds(ttl time.Duration) (uint64, error) {
	if ttl < 0 || ttl%time.Millisecond != 0 {
		return 0, fmt.Errorf("ttl %v: must be a whole number of milliseconds from 0", ttl)
	}
	return uint64(ttl / time.Millisecond), nil
}

// castagnoli is the polynomial of CRC32C, which processors compute.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// AppendEntry is [AppendVersion] with the oldest version that can encode the commands.
func AppendEntry(dst []byte, commands []Command) ([]byte, error) {
	return appendEntry(dst, versionFor(commands), commands)
}

func versionFor(commands []Command) uint8 {
	version := uint8(FirstVersion)
	for i := range commands {
		version = max(version, commands[i].Version())
	}
	return version
}

// AppendVersion appends the log entry with these commands to dst. Equal commands
// have equal entries, whatever the fields hold that don't count for their kind.
//
// Values out of bounds are written as they are, and [State.Apply] answers them
// with [Invalid]. Only what the encoding has no place for is an error: an
// unknown kind, a TTL that is negative or not in whole milliseconds, evidence of
// two kinds at once, a number without a serial, more than [MaxCommands], a command
// of a later version.
func AppendVersion(dst []byte, version uint8, commands []Command) ([]byte, error) {
	if needed := versionFor(commands); needed > max(version, FirstVersion) {
		return dst, fmt.Errorf("entry of version %d: a command needs version %d", version, needed)
	}
	return appendEntry(dst, version, commands)
}

func appendEntry(dst []byte, version uint8, commands []Command) ([]byte, error) {
	if len(commands) > MaxCommands {
		return dst, fmt.Errorf("entry of %d commands: must be at most %d", len(commands), MaxCommands)
	}
	start := len(dst)
	owners := ownersOf(commands)
	out := append(dst, version)
	out = binary.AppendUvarint(out, uint64(len(owners)))
	for _, owner := range owners {
		out = appendText(out, owner)
	}
	for len(commands) > 0 {
		h, n, err := firstRun(commands, owners)
		if err != nil {
			return dst, err
		}
		out = appendRun(out, h, commands[:n])
		commands = commands[n:]
	}
	return binary.LittleEndian.AppendUint32(out, crc32.Checksum(out[start:], castagnoli)), nil
}

// ownersOf returns the owners that the commands name, in order of their bytes.
// Commands without a form are found out later.
func ownersOf(commands []Command) []string {
	var owners []string
	for i := range commands {
		c := &commands[i]
		f, err := formOf(c)
		if err != nil || !shapes[f].owner {
			continue
		}
		if last := len(owners) - 1; last < 0 || owners[last] != c.Owner {
			owners = append(owners, c.Owner)
		}
		if f == releaseTo {
			owners = append(owners, c.Successor)
		}
	}
	slices.Sort(owners)
	return slices.Compact(owners)
}

// firstRun returns the head of the commands' first run, and its length.
func firstRun(commands []Command, owners []string) (head, int, error) {
	first, err := headOf(&commands[0], owners)
	if err != nil {
		return head{}, 0, err
	}
	for n := 1; n < len(commands); n++ {
		if c := &commands[n]; first.form == renewNumber && c.Kind == Renew && c.Number.Serial != 0 && c.TTL == commands[0].TTL {
			continue // the usual case needs no head
		}
		if h, err := headOf(&commands[n], owners); err != nil || h != first {
			return first, n, err
		}
	}
	return first, len(commands), nil
}

func headOf(c *Command, owners []string) (head, error) {
	f, err := formOf(c)
	h := head{form: f}
	if err != nil {
		return h, err
	}
	if shapes[f].ttl {
		if h.ttl, err = wholeMilliseconds(c.TTL); err != nil {
			return h, err
		}
	}
	if f == changeCluster {
		_, err = wholeMilliseconds(c.Settings.LargestTTL)
	}
	if c.Kind == Acquire {
		h.flags = byte(askOneOff*bit(c.OneOff) | askUnrecorded*bit(c.Unrecorded) | askDiscard*bit(c.Discard))
	}
	if f == acquireMarked {
		h.marker = c.Evidence.Marker
	}
	if shapes[f].owner {
		at, _ := slices.BinarySearch(owners, c.Owner)
		h.owner = uint64(at)
	}
	if f == releaseTo {
		at, _ := slices.BinarySearch(owners, c.Successor)
		h.next = uint64(at)
	}
	return h, err
}

func appendRun(out []byte, h head, run []Command) []byte {
	out = append(out, byte(h.form))
	out = binary.AppendUvarint(out, uint64(len(run)))
	if shapes[h.form].owner {
		out = binary.AppendUvarint(out, h.owner)
	}
	if shapes[h.form].ttl {
		out = binary.AppendUvarint(out, h.ttl)
	}
	if shapes[h.form].kind == Acquire {
		out = append(out, h.flags)
	}
	if h.form == acquireMarked {
		out = binary.AppendUvarint(out, h.marker)
	}
	if h.form == releaseTo {
		out = binary.AppendUvarint(out, h.next)
	}
	if shapes[h.form].number {
		return appendNumbers(out, run)
	}
	var before uint64 // grant index
	for i := range run {
		out = appendItem(out, h.form, &run[i], before)
		before = run[i].Evidence.GrantIndex
	}
	return out
}

func appendItem(out []byte, f form, c *Command, before uint64) []byte {
	if f == changeCluster {
		return appendSettings(out, &c.Settings)
	}
	out = appendText(out, c.Key)
	switch f {
	case acquireFree, acquireMarked, releaseRequest:
		return appendText(out, c.RequestID)
	case acquireExpired:
		return appendEvidence(appendText(out, c.RequestID), c.Evidence, before)
	case releaseExpired:
		return appendEvidence(out, c.Evidence, before)
	case releasePruned:
		return append(appendEvidence(out, c.Evidence, before), byte(bit(c.NoData)))
	case releaseTo:
		return appendText(binary.AppendUvarint(out, c.Epoch), c.RequestID)
	default:
		return binary.AppendUvarint(out, c.Epoch)
	}
}

func appendEvidence(out []byte, e Evidence, before uint64) []byte {
	return binary.AppendVarint(binary.AppendUvarint(out, e.Epoch), int64(e.GrantIndex-before))
}

func appendSettings(out []byte, s *Settings) []byte {
	out = appendText(out, s.ClusterID)
	out = binary.AppendUvarint(out, uint64(s.LargestTTL/time.Millisecond))
	out = binary.AppendUvarint(out, s.EpochBase)
	out = binary.AppendUvarint(out, s.ClearMarker)
	out = append(out, s.Version)
	return append(out, byte(floorResume*bit(s.ResumeFloor)|floorStop*bit(s.StopFloor)))
}

func appendText[T string | []byte](out []byte, text T) []byte {
	return append(binary.AppendUvarint(out, uint64(len(text))), text...)
}

// A stretch is how numbers are written: as many as follow each other with slot
// and serial both one higher, which is how a batch of acquires got them. It is
//
//	slot less that of the number before, zigzag, times 2, plus 1 if more follow
//	serial less that of the number before, zigzag
//	[how many follow, less 1]
//
// where the number before the first of a run is the zero one.
type stretch struct {
	first Number
	more  uint64 // numbers after the first
}

// end returns the last number.
func (s stretch) end() Number {
	return Number{Slot: s.first.Slot + uint32(s.more), Serial: s.first.Serial + s.more}
}

// follows reports whether n would have been part of the stretch.
func (s stretch) follows(n Number) bool {
	end := s.end()
	return n.Slot == end.Slot+1 && n.Serial == end.Serial+1 && n.Slot != 0 && n.Serial != 0
}

func appendNumbers(out []byte, run []Command) []byte {
	var before Number
	for i := 0; i < len(run); {
		s := stretch{first: run[i].Number}
		for i++; i < len(run) && s.follows(run[i].Number); i++ {
			s.more++
		}
		out = appendStretch(out, before, s)
		before = s.end()
	}
	return out
}

func appendStretch(out []byte, before Number, s stretch) []byte {
	slot := zigzag(int64(s.first.Slot)-int64(before.Slot)) << 1
	if s.more > 0 {
		slot |= 1
	}
	out = binary.AppendUvarint(out, slot)
	out = binary.AppendVarint(out, int64(s.first.Serial-before.Serial))
	if s.more > 0 {
		out = binary.AppendUvarint(out, s.more-1)
	}
	return out
}

// stretch reads the next stretch of a run with so many numbers left. before is
// the stretch before it, nil at the start of the run.
func (r *reading) stretch(before *stretch, left uint64) stretch {
	var last Number
	if before != nil {
		last = before.end()
	}
	head := r.uvarint()
	slot := int64(last.Slot) + unzigzag(head>>1)
	s := stretch{first: Number{Slot: uint32(slot), Serial: last.Serial + uint64(unzigzag(r.uvarint()))}}
	if head&1 != 0 {
		s.more = r.uvarint() + 1
	}
	switch {
	case slot < 0 || slot >= 1<<32:
		r.fail("a slot out of range")
	case s.first.Serial == 0:
		r.fail("a number without a serial")
	case s.more >= left:
		r.fail("more numbers than the run has")
	case uint64(slot)+s.more >= 1<<32 || s.first.Serial+s.more < s.first.Serial:
		r.fail("numbers that overflow")
	case before != nil && before.follows(s.first):
		r.fail("a stretch of numbers in two parts")
	}
	return s
}

func zigzag(n int64) uint64   { return uint64(n<<1) ^ uint64(n>>63) }
func unzigzag(n uint64) int64 { return int64(n>>1) ^ -int64(n&1) }
