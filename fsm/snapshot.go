package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"time"

	"example.com/tenure"
)

// magic begins a snapshot. Numbers are minimal varints; the version is the one
// that the cluster was finalized to.
//
//	snapshot = magic version globals record* 0 checksum crc
//	globals  = cluster id, largest TTL and marker's window in milliseconds,
//	           index of the newest entry, tenures so far, forgotten floor,
//	           epoch base, flags, with flagSpent the highest epoch of the one-off
//	           tenures that were dropped
//	record   = slot less that of the record before (from -1), key, owner, request id,
//	           epoch, forgotten epoch, serial, grant
//	owner    = its place among the owners so far [length bytes, if it is the next]
//	grant    = 0 if no tenure stands, else
//	           index of the newest entry less grant index, plus 1; TTL in milliseconds
//	           shifted left by modeBits, plus the mode
//
// The records are in order of their slots. The checksum is the state's
// ([State.Checksum]) and the CRC32C is of all bytes before it; both have their
// least byte first. So equal states have equal snapshots.
const magic = "tenure state\n"

// Bits of a snapshot's flags.
const (
	flagMarked = 1 << iota
	flagFrozen
	flagSpent
	flagPinned // version 2
	flagEnd
)

// modeBits returns how many bits the mode of a grant has in a snapshot.
func (g *globals) modeBits() int {
	if g.version < version2 {
		return 1
	}
	return 2
}

// A Snapshot is what a state was at one moment. It can be written on another
// goroutine while the state goes on.
type Snapshot struct {
	globals
	table
	names    names
	checksum uint64
	records  int
	holding  int
	released bool
}

// Snapshot returns what the state is now. It is of use only as long as Apply
// works: a state with a violated invariant must not outlive the node. It copies no records, only where
// their pages are: 4,000 pages at a million records. Afterwards the first
// change of each page copies it, once.
func (s *State) Snapshot() *Snapshot {
	sn := &Snapshot{
		globals:  s.globals,
		table:    table{pages: slices.Clone(s.pages)},
		names:    slices.Clone(s.owners.names),
		checksum: s.Checksum(),
		records:  s.records,
		holding:  s.holding,
	}
	s.generation++
	s.owners.generation++
	return sn
}

// Index returns the index of the newest entry in it.
func (sn *Snapshot) Index() uint64 { return sn.index }

// Cluster returns the cluster's id and its largest TTL.
func (sn *Snapshot) Cluster() (id string, largestTTL time.Duration) { return sn.clusterID, sn.largest }

// Len returns how many records there are, and how many of them are held.
func (sn *Snapshot) Len() (records, held int) { return sn.records, sn.holding }

// Release lets go of what the snapshot holds, when it was written or given up.
// It must not run at the same time as WriteTo, and needs no other care: it
// doesn't touch the state.
func (sn *Snapshot) Release() {
	*sn = Snapshot{released: true}
}

// writeBytes is how much of a snapshot is gathered before it is written.
const writeBytes = 64 << 10

// WriteTo writes the snapshot, at the same time as the state goes on, and
// returns how many bytes it wrote. After an error from w nothing more is
// written. A snapshot can be written again until it is released.
func (sn *Snapshot) WriteTo(w io.Writer) (int64, error) {
	if sn.released {
		return 0, errors.New("the snapshot was released")
	}
	t := writing{w: w, seen: make([]uint64, len(sn.names)*pageSize)}
	t.buffer = sn.appendGlobals(t.buffer)
	last := int64(-1)
	for slot := range uint32(len(sn.pages)) * pageSize {
		if _, r := sn.at(slot); r == nil {
			continue
		}
		if t.err != nil {
			break
		}
		t.buffer = binary.AppendUvarint(t.buffer, uint64(int64(slot)-last))
		last = int64(slot)
		sn.appendRecord(&t, slot)
		t.flush(writeBytes)
	}
	t.buffer = append(t.buffer, 0)
	t.buffer = binary.LittleEndian.AppendUint64(t.buffer, sn.checksum)
	t.flush(0)
	t.buffer = binary.LittleEndian.AppendUint32(t.buffer, t.crc)
	t.flush(0)
	return t.n, t.err
}

// A writing is where a snapshot is on its way to w.
type writing struct {
	w      io.Writer
	buffer []byte
	n      int64
	crc    uint32
	err    error

	seen   []uint64 // by owner: its place among the owners so far, plus 1
	owners uint64   // so far
}

// flush writes what was gathered if it is at least so much. After an error it
// only throws it away.
func (t *writing) flush(least int) {
	if len(t.buffer) < least {
		return
	}
	if t.err == nil {
		t.crc = crc32.Update(t.crc, castagnoli, t.buffer)
		var n int
		n, t.err = t.w.Write(t.buffer)
		t.n += int64(n)
	}
	t.buffer = t.buffer[:0]
}

func (g *globals) appendGlobals(out []byte) []byte {
	out = append(append(out, magic...), g.version)
	out = appendText(out, g.clusterID)
	out = binary.AppendUvarint(out, uint64(g.largest/time.Millisecond))
	out = binary.AppendUvarint(out, uint64(g.window/time.Millisecond))
	for _, number := range [...]uint64{g.index, g.serials, g.floor, g.base} {
		out = binary.AppendUvarint(out, number)
	}
	out = append(out, byte(flagMarked*bit(g.marked)|flagFrozen*bit(g.frozen)|flagSpent*bit(g.spent != 0)|flagPinned*bit(g.pinned)))
	if g.spent != 0 {
		out = binary.AppendUvarint(out, g.spent)
	}
	return out
}

// appendRecord appends the record in a slot that is in use, after the slot.
func (sn *Snapshot) appendRecord(t *writing, slot uint32) {
	r := sn.row(slot)
	out := appendText(t.buffer, sn.key(slot))
	if t.seen[r.owner] == 0 {
		out = binary.AppendUvarint(out, t.owners)
		out = appendText(out, sn.names.name(r.owner))
		t.owners++
		t.seen[r.owner] = t.owners
	} else {
		out = binary.AppendUvarint(out, t.seen[r.owner]-1)
	}
	out = appendText(out, sn.id(slot))
	for _, number := range r.numbers() {
		out = binary.AppendUvarint(out, *number)
	}
	if g := sn.grant(slot); g.index == 0 {
		out = append(out, 0)
	} else {
		out = binary.AppendUvarint(out, sn.index-g.index+1)
		out = binary.AppendUvarint(out, uint64(g.ttl)<<sn.modeBits()|uint64(g.mode))
	}
	t.buffer = out
}

// Ended returns the first state of a new cluster, restored from this state of
// an old one. Grants that the old cluster made later are unknown to it, so
//
//   - every tenure is ended: its number, epoch and request id are all lost;
//   - from version 2, one-off tenures leave no record;
//   - every later epoch is above base;
//   - the restore marker, whose number is base, stands for an unknown tenure of
//     every key;
//   - no record is dropped and the forgotten floor stands still, until a
//     [Cluster] command resumes the floor.
//
// Its log starts anew: any index can follow. Ended refuses a base that does not
// exceed every epoch, the floor and the base of this state, and an id that is
// invalid or this cluster's. This state stays as it is.
//
// The window is how long the marker holds, once it was seen: the largest TTL of
// the old cluster, unless it is known that holders have stopped.
func (s *State) Ended(base uint64, clusterID string, window time.Duration, options ...Option) (*State, error) {
	if err := s.checkEnded(base, clusterID, window); err != nil {
		return nil, err
	}
	n := New(options...)
	n.globals = globals{
		clusterID: clusterID,
		version:   s.version,
		largest:   max(s.largest, window), // a restore of this one has to wait as long
		serials:   s.serials,
		floor:     s.floor,
		base:      base,
		marked:    true,
		window:    window,
		frozen:    true,
		pinned:    s.pinned,
	}
	for slot := range s.Slots() {
		if _, t := s.at(slot); t != nil && (s.version < version2 || !s.transient(slot)) {
			n.slots.takeAt(slot)
			n.create(slot, texts{s.key(slot), []byte(s.owners.name(t.owner)), s.id(slot)}, t.epochs, grant{})
		}
	}
	return n, n.fault
}

func (s *State) checkEnded(base uint64, clusterID string, window time.Duration) error {
	if s.clusterID == "" {
		return fmt.Errorf("the state has no cluster ID: there is nothing to restore")
	}
	if err := ValidateClusterID(clusterID); err != nil {
		return err
	}
	if clusterID == s.clusterID {
		return &tenure.InvalidError{Field: "cluster_id", Value: fmt.Sprintf("%q", clusterID), Bound: "another than that of the restored cluster"}
	}
	if window < 0 || window > tenure.MaxTTL || window%time.Millisecond != 0 {
		return &tenure.InvalidError{Field: "window", Value: window.String(), Bound: fmt.Sprintf("a whole number of milliseconds from 0s to %v", tenure.MaxTTL)}
	}
	highest := highestEpoch(&s.globals, &s.table)
	if base <= highest || base >= tenure.MaxEpoch {
		return &tenure.InvalidError{
			Field: "epoch_above",
			Value: fmt.Sprint(base),
			Bound: fmt.Sprintf("above %d, the highest epoch in the state, and below %d", highest, uint64(tenure.MaxEpoch)),
		}
	}
	return nil
}

// HighestEpoch returns the highest epoch that was ever given, or the base.
func (sn *Snapshot) HighestEpoch() uint64 { return highestEpoch(&sn.globals, &sn.table) }

func highestEpoch(g *globals, t *table) uint64 {
	highest := max(g.floor, g.spent, g.base)
	for slot := range uint32(len(t.pages)) * pageSize {
		if _, r := t.at(slot); r != nil {
			highest = max(highest, r.epoch)
		}
	}
	return highest
}
