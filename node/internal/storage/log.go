package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// guardedLog is the guarded log store as the node uses it.
type guardedLog struct{ g *Guarded }

// FirstIndex returns the first index of the log, 0 if it is empty.
func (l guardedLog) FirstIndex() (index uint64, err error) {
	err = l.g.watched("reading the first index", func() (err error) {
		index, err = l.g.inner.Log.FirstIndex()
		return err
	})
	return index, err
}

// LastIndex returns the last index of the log, 0 if it is empty.
func (l guardedLog) LastIndex() (index uint64, err error) {
	err = l.g.watched("reading the last index", func() (err error) {
		index, err = l.g.inner.Log.LastIndex()
		return err
	})
	return index, err
}

// GetLog reads an entry, and returns it only if it is as it was stored.
func (l guardedLog) GetLog(index uint64, log *raft.Log) error {
	found := false
	err := l.g.watched("reading an entry", func() (err error) {
		found, err = l.g.readEntry(index, log)
		return err
	})
	if err == nil && !found {
		return raft.ErrLogNotFound
	}
	return err
}

// StoreLog stores one entry.
func (l guardedLog) StoreLog(log *raft.Log) error {
	return l.StoreLogs([]*raft.Log{log})
}

// StoreLogs stores entries, which must follow the last one. The leader's own
// get their checksum here, a follower's must have it: it returns a
// [*RejectedError] for entries that were damaged before, and stores none.
func (l guardedLog) StoreLogs(logs []*raft.Log) error {
	if len(logs) == 0 {
		return nil
	}
	if err := l.g.vet(logs); err != nil {
		return l.g.rejected(err)
	}
	return l.store(logs)
}

// store stores entries that were checked.
func (l guardedLog) store(logs []*raft.Log) error {
	if err := l.g.StoreTerm(); err != nil {
		return err
	}
	began, received := time.Now(), l.g.cfg.Clock.Now()
	err := l.g.watched("storing entries", func() error {
		if err := l.g.checkFits(logs[0].Index); err != nil {
			return err
		}
		defer l.g.speed.measure(logSyncs)()
		l.g.stored.note(logs, received)
		return l.g.inner.Log.StoreLogs(logs)
	})
	if err != nil {
		return err
	}
	l.g.truncated.Store(false)
	l.g.writes.note(logs, time.Since(began))
	return nil
}

// DeleteRange deletes the entries from min to max, at either end of the log.
func (l guardedLog) DeleteRange(min, max uint64) error {
	if err := l.g.StoreTerm(); err != nil {
		return err
	}
	return l.g.watched("deleting entries", func() error {
		return l.g.deleteEntries(min, max)
	})
}

// readEntry reads and checks an entry. It tells one that is not there from a hole
// in the log, into which Raft would panic: another goroutine may have stored the
// entry after it was not found, but it can't have come and gone each time.
func (g *Guarded) readEntry(index uint64, log *raft.Log) (found bool, err error) {
	for range 3 {
		err := g.inner.Log.GetLog(index, log)
		if err == nil {
			return true, g.checkRead(index, log)
		}
		if !errors.Is(err, raft.ErrLogNotFound) {
			return false, fmt.Errorf("entry %d: %w", index, err)
		}
		first, last, err := g.bounds()
		if err != nil {
			return false, err
		}
		if last == 0 || index < first || index > last {
			return false, nil
		}
	}
	return false, g.damage("entry %d is missing between others", index)
}

func (g *Guarded) checkRead(index uint64, log *raft.Log) error {
	if log.Index != index {
		return g.damage("in the place of entry %d there is entry %d", index, log.Index)
	}
	if err := checkSeal(log); err != nil {
		return g.damage("entry %d: %v", index, err)
	}
	return nil
}

// checkFits keeps the log without holes. Raft itself would leave one if it took
// entries after it failed to replace those that it had deleted.
func (g *Guarded) checkFits(index uint64) error {
	last, err := g.inner.Log.LastIndex()
	if err != nil {
		return err
	}
	if last != 0 && index != last+1 {
		return fmt.Errorf("entry %d does not follow the last one, %d", index, last)
	}
	return nil
}

func (g *Guarded) deleteEntries(min, max uint64) error {
	first, last, err := g.bounds()
	if err != nil {
		return err
	}
	if min > first && max < last {
		return fmt.Errorf("entries %d to %d are in the middle of the log, %d to %d", min, max, first, last)
	}
	if max >= last {
		g.truncated.Store(true)
	}
	if err := g.inner.Log.DeleteRange(min, max); err != nil {
		return err
	}
	g.stored.erase(min, max)
	return g.checkDeleted(min, max, first, last)
}

// checkDeleted holds the store to what it said it did. Entries may have been
// stored meanwhile, behind those that were deleted at the front.
func (g *Guarded) checkDeleted(min, max, first, last uint64) error {
	nowFirst, nowLast, err := g.bounds()
	if err != nil {
		return err
	}
	atFront := min <= first && nowFirst != 0 && nowFirst <= max
	atEnd := min > first && max >= last && nowLast >= min
	if atFront || atEnd {
		return g.damage("after entries %d to %d were deleted it holds entries %d to %d", min, max, nowFirst, nowLast)
	}
	return nil
}

func (g *Guarded) bounds() (first, last uint64, err error) {
	if first, err = g.inner.Log.FirstIndex(); err != nil {
		return 0, 0, err
	}
	last, err = g.inner.Log.LastIndex()
	return first, last, err
}

func (g *Guarded) damage(format string, args ...any) error {
	return &DamageError{Name: g.inner.Name, What: fmt.Sprintf(format, args...)}
}

// raftLog is the guarded log store as Raft uses it. What the backlog has is stored,
// as far as Raft can see.
type raftLog struct{ log guardedLog }

// IsMonotonic tells Raft that the log takes no holes: after a snapshot from the
// leader it deletes all entries.
func (l raftLog) IsMonotonic() bool { return true }

func (l raftLog) FirstIndex() (uint64, error) {
	index, err := l.log.FirstIndex()
	if err == nil && index == 0 && l.log.g.backlog.last() != 0 {
		err = l.log.g.backlog.drain()
		index, _ = l.log.FirstIndex()
	}
	return index, exitIfDown(err)
}

func (l raftLog) LastIndex() (uint64, error) {
	if last := l.log.g.backlog.last(); last != 0 {
		return last, exitIfDown(l.log.g.Err())
	}
	index, err := l.log.LastIndex()
	return index, exitIfDown(err)
}

func (l raftLog) GetLog(index uint64, log *raft.Log) error {
	if l.log.g.backlog.get(index, log) {
		return exitIfDown(l.log.g.Err())
	}
	return exitIfDown(l.log.GetLog(index, log))
}

func (l raftLog) StoreLog(log *raft.Log) error { return l.StoreLogs([]*raft.Log{log}) }

func (l raftLog) StoreLogs(logs []*raft.Log) error {
	g := l.log.g
	if err := g.Err(); err != nil || !g.beside(logs) {
		if err == nil {
			err = g.backlog.drain()
		}
		if err == nil {
			err = l.log.StoreLogs(logs)
		}
		return exitIfDown(err)
	}
	if err := g.vet(logs); err != nil {
		return exitIfDown(g.rejected(err))
	}
	g.backlog.add(logs)
	return nil
}

func (l raftLog) DeleteRange(min, max uint64) error {
	err := l.log.g.backlog.drain()
	if err == nil {
		err = l.log.DeleteRange(min, max)
	}
	return exitIfDown(err)
}

// CheckReceived reports, as a [*RejectedError], entries from another node that
// are not as their leader made them. A transport asks before it hands entries
// to Raft, so that Raft never deletes its own entries to make room for damaged
// ones, and never meets what it would panic over: an absent entry, one of an
// unknown type, or a configuration that it can't decode.
func (g *Guarded) CheckReceived(entries []*raft.Log) error {
	var before *raft.Log
	for _, log := range entries {
		if err := g.checkReceived(before, log); err != nil {
			return err
		}
		before = log
	}
	return nil
}

// checkReceived checks one entry. Whatever is in it, also if the check panics
// over it, ends in an error.
func (g *Guarded) checkReceived(before, log *raft.Log) (err error) {
	if log == nil {
		return &RejectedError{Err: errors.New("it is absent")}
	}
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("checking it panicked: %v", p)
		}
		if err != nil {
			err = &RejectedError{Index: log.Index, Err: err}
		}
	}()
	if err := checkSeal(log); err != nil {
		return err
	}
	return g.checkEntry(before, log)
}

// vet checks entries that are about to be stored, and seals those that have no
// seal yet, which are the leader's own: Raft hands over the very entry that it
// goes on to replicate.
func (g *Guarded) vet(logs []*raft.Log) error {
	var before *raft.Log
	for _, log := range logs {
		if log != nil && len(log.Extensions) == 0 {
			sealEntry(log)
		}
		if err := g.checkReceived(before, log); err != nil {
			return err
		}
		before = log
	}
	return nil
}

// rejected returns why entries were not stored. That is no failure of this
// node, unless entries at the end were deleted to make room for them: Raft then
// still believes that it has those, and must not go on with that belief.
func (g *Guarded) rejected(err error) error {
	if g.truncated.Load() {
		g.fail(&FailedError{Op: "storing entries", Err: fmt.Errorf("in the place of deleted ones: %w", err)})
		return g.Err()
	}
	return err
}

// checkEntry reports an entry that does not follow the one before it in a
// batch, or that Raft or the state machine could not read.
func (g *Guarded) checkEntry(before, log *raft.Log) error {
	if log.Index == 0 || log.Term == 0 {
		return fmt.Errorf("its index is %d and its term %d", log.Index, log.Term)
	}
	if before != nil && (log.Index != before.Index+1 || log.Term < before.Term) {
		return fmt.Errorf("entry %d of term %d does not follow entry %d of term %d",
			log.Index, log.Term, before.Index, before.Term)
	}
	switch log.Type {
	case raft.LogCommand:
		return g.cfg.CheckEntry(log.Data)
	case raft.LogConfiguration:
		return checkConfiguration(log.Data)
	case raft.LogNoop, raft.LogBarrier:
		return nil
	default:
		return fmt.Errorf("its type, %d, is unknown", log.Type)
	}
}

// checkConfiguration reports an encoded configuration that Raft can't decode,
// where it would panic.
func checkConfiguration(data []byte) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("its configuration can't be decoded: %v", p)
		}
	}()
	raft.DecodeConfiguration(data)
	return nil
}

// storedSize is how many of the newest entries StoredAt knows. Entries are
// applied soon after they are stored: what is in flight is far less.
const storedSize = 1 << 14

// storedAt remembers when entries were stored.
//
// The instant is read before the entry is written, when this node has it in
// its hands. That is safe for judging expiry: a record expires one TTL after
// an instant at which the node has surely received the grant, because the
// holder counts its TTL from before it sent the request. Index and term name
// one entry only, so an instant can't be taken for that of another, and an
// entry that was deleted and came again had been made before the first time.
type storedAt struct {
	mu   sync.Mutex
	ring []storedEntry // an entry's place is its index modulo the size
}

type storedEntry struct {
	index, term uint64
	at          time.Duration
}

func (s *storedAt) note(logs []*raft.Log, at time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, log := range logs {
		s.ring[log.Index%storedSize] = storedEntry{index: log.Index, term: log.Term, at: at}
	}
}

// erase forgets entries that were deleted.
func (s *storedAt) erase(min, max uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.ring {
		if e := &s.ring[i]; e.index >= min && e.index <= max {
			*e = storedEntry{}
		}
	}
}

// StoredAt returns the reading of the guard's clock when the entry of this index
// and term came to be stored, if it is among the newest few thousand and was
// stored since the stores were opened. What is deleted is forgotten; after a
// snapshot from the leader that is everything, before anything is applied on
// top of it.
func (g *Guarded) StoredAt(index, term uint64) (time.Duration, bool) {
	g.stored.mu.Lock()
	defer g.stored.mu.Unlock()
	e := g.stored.ring[index%storedSize]
	if e.index != index || e.term != term || index == 0 {
		return 0, false
	}
	return e.at, true
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// sealVersion starts the extensions of every entry. An entry of another
// version is refused: it comes from a program that seals differently.
const sealVersion = 1

// sealSize is the length of an entry's seal: the version and a CRC-32C.
const sealSize = 1 + 4

var (
	errNoSeal  = errors.New("it has no checksum")
	errBadSeal = errors.New("its checksum does not match")
)

// sealEntry gives an entry its checksum, in Extensions. It covers the index and
// the term, so that an entry in another's place is noticed; it does not cover
// the time of the append, which means nothing.
func sealEntry(log *raft.Log) {
	seal := make([]byte, sealSize)
	seal[0] = sealVersion
	binary.BigEndian.PutUint32(seal[1:], sumEntry(log))
	log.Extensions = seal
}

// checkSeal reports an entry that is not as it was sealed.
func checkSeal(log *raft.Log) error {
	seal := log.Extensions
	switch {
	case len(seal) == 0:
		return errNoSeal
	case len(seal) != sealSize || seal[0] != sealVersion:
		return fmt.Errorf("its checksum is of an unknown kind: %x", shorten(seal))
	case binary.BigEndian.Uint32(seal[1:]) != sumEntry(log):
		return errBadSeal
	}
	return nil
}

func sumEntry(log *raft.Log) uint32 {
	var head [17]byte
	binary.BigEndian.PutUint64(head[0:], log.Index)
	binary.BigEndian.PutUint64(head[8:], log.Term)
	head[16] = byte(log.Type)
	return crc32.Update(crc32.Checksum(head[:], castagnoli), castagnoli, log.Data)
}

// appendSum appends the checksum of b to it.
func appendSum(b []byte) []byte {
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// shorten keeps damaged bytes from filling a message.
func shorten(b []byte) []byte {
	if len(b) > 16 {
		return b[:16]
	}
	return b
}
