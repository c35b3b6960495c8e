package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// These tests keep a log on real files and do to them what a crash, a disk or an
// operator may do. A logCase is a log whose newest segment they change.
type logCase struct {
	t      testing.TB
	folder string
	path   string
	good   []byte // the segment as it was
	last   int    // where its last write begins
	end    int    // of its records
}

// newLogFolder makes the folder of a log whose first segment is small.
func newLogFolder(t testing.TB) string {
	t.Helper()
	folder := filepath.Join(quickDir(t), "log")
	if err := os.Mkdir(folder, 0o700); err != nil {
		t.Fatal(err)
	}
	first, err := makeSegment(folder, 1, 16*sector)
	if err != nil {
		t.Fatal(err)
	}
	if err := first.file.Close(); err != nil {
		t.Fatal(err)
	}
	return folder
}

func mustOpenLog(t testing.TB, folder string) *logFiles {
	t.Helper()
	l, err := openLog(folder)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func store(t testing.TB, l *logFiles, from, to uint64) {
	t.Helper()
	if err := l.StoreLogs(commands(from, to, 3)); err != nil {
		t.Fatal(err)
	}
}

// holds reports whether the log has just these entries, as they were stored.
func holds(l *logFiles, from, to uint64) error {
	first, _ := l.FirstIndex()
	last, _ := l.LastIndex()
	if first != from || last != to {
		return fmt.Errorf("it has entries %d to %d, want %d to %d", first, last, from, to)
	}
	for i := first; i <= last; i++ {
		var entry raft.Log
		if err := l.GetLog(i, &entry); err != nil || !bytes.Equal(entry.Data, testEntry(int64(i))) || entry.Term != 3 || entry.Index != i {
			return fmt.Errorf("entry %d: %+v, %v", i, entry, err)
		}
	}
	return nil
}

// newLogCase makes a log of entries 1 to 12 in four writes. If it is not closed it
// is as a power cut leaves it right after the last one.
func newLogCase(t testing.TB, closed bool) *logCase {
	t.Helper()
	c := &logCase{t: t, folder: newLogFolder(t)}
	c.path = segmentPath(c.folder, 1)
	l := mustOpenLog(t, c.folder)
	for from := uint64(1); from <= 12; from += 3 {
		c.last = l.at
		store(t, l, from, from+2)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	var err error
	if c.good, err = os.ReadFile(c.path); err != nil {
		t.Fatal(err)
	}
	if !closed {
		copy(c.good[headReach:], encodeReach(1, c.last, false))
	}
	c.end = len(bytes.TrimRight(c.good, "\x00"))
	return c
}

// with opens the log with another segment in the place of the good one.
func (c *logCase) with(b []byte, f func(l *logFiles, err error)) {
	c.t.Helper()
	if err := os.WriteFile(c.path, b, 0o600); err != nil {
		c.t.Fatal(err)
	}
	l, err := openLog(c.folder)
	var damage *DamageError
	if err != nil && (!errors.As(err, &damage) || !strings.Contains(err.Error(), c.folder)) {
		c.t.Errorf("an unclear error: %v", err)
	}
	f(l, err)
	if err == nil {
		l.failed = ErrClosed // so that it leaves the file as it is
		_ = l.Close()
	}
}

// A crash may keep any of the sectors of the write that it interrupts. What was
// acknowledged before is there afterwards, of that write some first entries, and
// the log can be written to.
func TestInterruptedWrite(t *testing.T) {
	c := newLogCase(t, false)
	l := mustOpenLog(t, c.folder)
	store(t, l, 13, 40)
	after, err := os.ReadFile(c.path)
	if err != nil {
		t.Fatal(err)
	}
	copy(after[headReach:], c.good[headReach:sector]) // which comes later
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	var changed []int
	for at := 0; at < len(after); at += sector {
		if !bytes.Equal(c.good[at:at+sector], after[at:at+sector]) {
			changed = append(changed, at)
		}
	}
	if len(changed) < 4 || len(changed) > 12 {
		t.Fatalf("the write changed %d sectors", len(changed))
	}
	for kept := range 1 << len(changed) {
		image := slices.Clone(c.good)
		for i, at := range changed {
			if kept&(1<<i) != 0 {
				copy(image[at:at+sector], after[at:at+sector])
			}
		}
		c.with(image, func(l *logFiles, err error) {
			if err != nil {
				t.Fatalf("sectors %b: %v", kept, err)
			}
			last := l.last()
			if last < 12 || last > 40 || (kept == 1<<len(changed)-1) != (last == 40) {
				t.Fatalf("sectors %b: it ends at entry %d", kept, last)
			}
			store(t, l, last+1, last+2)
			if err := l.Close(); err != nil {
				t.Fatal(err)
			}
			again := mustOpenLog(t, c.folder)
			if err := holds(again, 1, last+2); err != nil {
				t.Fatalf("sectors %b: %v", kept, err)
			}
			if err := again.Close(); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// Whatever is changed, cut or lost in a log that was closed, at any byte: it is
// refused, or the log has all of its entries.
func TestDamagedLog(t *testing.T) {
	c := newLogCase(t, true)
	refused := 0
	check := func(what string, b []byte, mustRefuse bool) {
		c.with(b, func(l *logFiles, err error) {
			if err != nil {
				refused++
				return
			}
			if err := holds(l, 1, 12); err != nil || mustRefuse {
				t.Errorf("%s: it was opened: %v", what, err)
			}
		})
	}
	check("nothing", c.good, false)
	for at := range c.end {
		b := slices.Clone(c.good)
		b[at] ^= 1 << rand.Intn(8)
		check(fmt.Sprintf("a flipped bit in byte %d", at), b, false)
		check(fmt.Sprintf("cut at byte %d", at), c.good[:at], true)
		check(fmt.Sprintf("zeros from byte %d", at), append(slices.Clone(c.good[:at]), make([]byte, len(c.good)-at)...), false)
		if at%sector == 0 {
			b := slices.Clone(c.good)
			clear(b[at : at+sector])
			check(fmt.Sprintf("a sector lost at byte %d", at), b, true)
		}
	}
	check("cut at its end", c.good[:c.end], true)
	check("cut to a page less", c.good[:len(c.good)-4096], true)
	if refused < c.end-segmentHead {
		t.Errorf("of %d bytes, damage was refused %d times", c.end, refused)
	}
}

// After a power cut a flipped bit is told from an interrupted write, also in the
// last one; and a lost sector in all writes but that.
func TestDamageAfterACrash(t *testing.T) {
	c := newLogCase(t, false)
	for at := segmentHead; at < c.end; at++ {
		if at%sector == 0 && at < c.last {
			b := slices.Clone(c.good)
			clear(b[at : at+sector])
			c.with(b, func(_ *logFiles, err error) {
				if err == nil {
					t.Errorf("a sector lost at byte %d was not noticed", at)
				}
			})
		}
		b := slices.Clone(c.good)
		b[at] ^= 1 << rand.Intn(8)
		c.with(b, func(l *logFiles, err error) {
			if err == nil {
				if err := holds(l, 1, 12); err != nil {
					t.Errorf("a flipped bit in byte %d: %v", at, err)
				}
			}
		})
	}
}

// big is an entry of which 130 fill a segment.
func big(index uint64) *raft.Log {
	return &raft.Log{Index: index, Term: 3, Data: bytes.Repeat([]byte{byte(index)}, 64<<10)}
}

// storeBig stores entries one by one until the log has so many segments.
func storeBig(t *testing.T, l *logFiles, segments int) {
	t.Helper()
	for l.newest().number < uint64(segments) {
		if err := l.StoreLog(big(l.last() + 1)); err != nil {
			t.Fatal(err)
		}
	}
}

// Segments are removed when nothing in them is needed any more. One that is lost
// is noticed, unless the snapshots have what was in it.
func TestSegments(t *testing.T) {
	folder := newLogFolder(t)
	l := mustOpenLog(t, folder)
	store(t, l, 1, 1)
	storeBig(t, l, 4)
	last := l.last()
	third := uint64(l.places[2*last/3].segment) // which has an entry in the midst
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	for number, says := range map[uint64]string{4: "the file after it is missing", 3: "", 1: ""} {
		path := segmentPath(folder, number)
		if err := os.Rename(path, path+".lost"); err != nil {
			t.Fatal(err)
		}
		l, err := openLog(folder)
		if says != "" {
			if err == nil || !strings.Contains(err.Error(), says) {
				t.Errorf("without segment %d: %v", number, err)
			}
		} else if err != nil {
			t.Errorf("without segment %d: %v", number, err)
		} else if first, _ := l.FirstIndex(); first <= 1 { // there is a gap to the snapshot
			t.Errorf("without segment %d it begins with entry %d", number, first)
		} else {
			l.failed = ErrClosed
			_ = l.Close()
		}
		if err := os.Rename(path+".lost", path); err != nil {
			t.Fatal(err)
		}
	}
	l = mustOpenLog(t, folder)
	if err := l.DeleteRange(1, 2*last/3); err != nil {
		t.Fatal(err)
	}
	numbers, err := segmentNumbers(folder)
	if err != nil || numbers[0] != third {
		t.Errorf("segments %v, %v; entry %d is in %d", numbers, err, 2*last/3, third)
	}
	if err := l.DeleteRange(2*last/3+1, last); err != nil {
		t.Fatal(err)
	}
	if err := l.StoreLog(big(1000)); err != nil { // after a snapshot of the leader's
		t.Fatal(err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	l = mustOpenLog(t, folder)
	if first, _ := l.FirstIndex(); first != 1000 || l.last() != 1000 || len(l.segments) != 1 {
		t.Errorf("entries %d to %d in %d segments", first, l.last(), len(l.segments))
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
}

// A crash at any step of the change to another segment loses nothing.
func TestCrashBetweenSegments(t *testing.T) {
	for name, crash := range map[string]func(t *testing.T, folder string){
		"before the next one is whole": func(t *testing.T, folder string) {
			if err := os.WriteFile(segmentPath(folder, 2), []byte("tenure"), 0o600); err != nil {
				t.Fatal(err)
			}
		},
		"before the first one ends": func(t *testing.T, folder string) {
			s, err := makeSegment(folder, 2, segmentSize)
			if err != nil {
				t.Fatal(err)
			}
			s.file.Close()
		},
		"before anything is in the next one": func(t *testing.T, folder string) {
			l := mustOpenLog(t, folder)
			if err := l.makeRoom(l.newest().size); err != nil {
				t.Fatal(err)
			}
			l.closeFiles()
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newLogCase(t, false)
			if err := os.WriteFile(c.path, c.good, 0o600); err != nil {
				t.Fatal(err)
			}
			crash(t, c.folder)
			for last := uint64(12); last < 14; last++ {
				l := mustOpenLog(t, c.folder)
				if err := holds(l, 1, last); err != nil {
					t.Error(err)
				}
				store(t, l, last+1, last+1)
				if err := l.Close(); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

// An entry that is larger than a segment gets a larger one.
func TestLargeEntry(t *testing.T) {
	folder := newLogFolder(t)
	l := mustOpenLog(t, folder)
	store(t, l, 1, 1)
	if err := l.StoreLog(&raft.Log{Index: 2, Term: 3, Data: bytes.Repeat([]byte{7}, segmentSize+1)}); err != nil {
		t.Fatal(err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	l = mustOpenLog(t, folder)
	var entry raft.Log
	if err := l.GetLog(2, &entry); err != nil || len(entry.Data) != segmentSize+1 {
		t.Errorf("%d bytes, %v", len(entry.Data), err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
}

// A write that failed may be there in part: nothing is written after it.
func TestNothingFollowsAFailedWrite(t *testing.T) {
	folder := newLogFolder(t)
	l := mustOpenLog(t, folder)
	store(t, l, 1, 3)
	l.newest().file.Close()
	if err := l.StoreLog(command(4, 3)); !errors.Is(err, os.ErrClosed) {
		t.Errorf("a write to a closed file: %v", err)
	}
	var err error
	if l.newest().file, err = os.OpenFile(segmentPath(folder, 1), os.O_RDWR, 0); err != nil {
		t.Fatal(err)
	}
	if err := l.StoreLog(command(4, 3)); !errors.Is(err, os.ErrClosed) {
		t.Errorf("a write after a failed one: %v", err)
	}
	if err := l.Close(); err != nil {
		t.Error(err)
	}
	l = mustOpenLog(t, folder)
	if err := holds(l, 1, 3); err != nil {
		t.Error(err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
}

// A power cut during Close can persist the head and nothing else since the last sync.
func TestPowerCutDuringCloseAfterDeletion(t *testing.T) {
	folder := newLogFolder(t)
	path := segmentPath(folder, 1)
	l := mustOpenLog(t, folder)
	var synced [][]byte
	l.sync = func(*os.File) error {
		b, err := os.ReadFile(path)
		synced = append(synced, b)
		return err
	}
	store(t, l, 1, 5)
	if err := errors.Join(l.DeleteRange(1, 2), l.Close()); err != nil {
		t.Fatal(err)
	}
	for i := 1; i < len(synced); i++ {
		copy(synced[i-1], synced[i][:segmentHead])
		if err := os.WriteFile(path, synced[i-1], 0o600); err != nil {
			t.Fatal(err)
		}
		reopened := mustOpenLog(t, folder)
		if reopened.last() != 5 {
			t.Errorf("power cut in sync %d: the log ends at %d", i, reopened.last())
		}
		reopened.Close()
	}
}

// trimZeros finds the last byte of a torn write at every offset within a sector, also after
// sectors that are missing.
func TestTrimZeros(t *testing.T) {
	for _, size := range []int{0, 1, sector - 1, sector, sector + 1, 3 * sector, 3*sector + 8} {
		b := make([]byte, size)
		if got := len(trimZeros(b)); got != 0 {
			t.Errorf("%d of %d zeros remain", got, size)
		}
		for last := range size {
			clear(b)
			b[0], b[last] = 1, 0x80
			if got := len(trimZeros(b)); got != last+1 {
				t.Fatalf("%d of %d bytes remain, want %d", got, size, last+1)
			}
		}
	}
}

func BenchmarkOpenNewLog(b *testing.B) {
	folder := b.TempDir()
	first, err := makeSegment(folder, 1, segmentSize)
	if err != nil {
		b.Fatal(err)
	}
	defer first.file.Close()
	for b.Loop() {
		l, err := openLog(folder)
		if err != nil {
			b.Fatal(err)
		}
		if err := l.closeFiles(); err != nil {
			b.Fatal(err)
		}
	}
}
