package virtual

import (
	"io"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/jepsen-lite/plan"
)

// failDisks makes the disks of nodes fail. A node stops at its first failed write, and is
// restarted when the fault is healed.
func (a *arena) failDisks(_ *plan.Fault, names []string) func() {
	return a.onDisks(names, (*server).excuse, (*Disk).Fail, (*server).crash)
}

// fillDisks is failDisks for disks that have no free space.
func (a *arena) fillDisks(_ *plan.Fault, names []string) func() {
	return a.onDisks(names, (*server).excuse, (*Disk).Fill, (*server).crash)
}

// hangDisks blocks the disks of nodes. Each node must continue when the fault is healed.
func (a *arena) hangDisks(_ *plan.Fault, names []string) func() {
	return a.onDisks(names, (*server).hinder, (*Disk).Hang, func(*server) {})
}

// onDisks calls before for each server and injects a fault into its disk. The returned function
// heals the faults and calls after for each server.
func (a *arena) onDisks(names []string, before func(*server) *Disk, take func(*Disk) func(), after func(*server)) func() {
	return each(names, func(name string) func() {
		s := a.nodes[name]
		heal := a.onDisk(name, before(s), take)
		return func() {
			heal()
			s.turn <- struct{}{}
			after(s)
			<-s.turn
			a.restart(s)
		}
	})
}

// slowDisks makes the disks of nodes slow.
func (a *arena) slowDisks(f *plan.Fault, names []string) func() {
	return each(names, func(name string) func() {
		return a.onDisk(name, a.nodes[name].disk(), func(d *Disk) func() { return d.Slow(time.Duration(f.Delay)) })
	})
}

// onDisk injects a disk fault and returns the function that heals it. Both probe the disk.
func (a *arena) onDisk(name string, disk *Disk, take func(*Disk) func()) func() {
	heal := take(disk)
	a.probeDisk(name, disk)
	return func() {
		heal()
		a.probeDisk(name, disk)
	}
}

// probeDisk fails the run if a disk's behavior does not match its faults.
func (a *arena) probeDisk(name string, disk *Disk) {
	if err := disk.Probe(); err != nil {
		a.fail("the disk of %s: %w", name, err)
	}
}

// hinder keeps other faults from starting the node until restart is called. It returns the
// node's disk.
func (s *server) hinder() *Disk {
	s.turn <- struct{}{}
	defer func() { <-s.turn }()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.strike()
	return s.disks[len(s.disks)-1]
}

// excuse calls hinder, and also permits the node to stop.
func (s *server) excuse() *Disk {
	disk := s.hinder()
	s.mayStopNow()
	return disk
}

// mayStopNow permits the current incarnation to stop.
func (s *server) mayStopNow() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.excused[s.runs] = true
}

// mayStop reports whether an incarnation is permitted to stop.
func (s *server) mayStop(run int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.excused[run]
}

// stopsWithin is how long a node may go on after one of its writes has failed.
const stopsWithin = time.Second

// mustStop fails the run if the node goes on after one of its writes has
// failed: it could acknowledge what is not on its disk.
func (s *server) mustStop() {
	n, run := s.running()
	if n == nil {
		return // it is being opened: that fails
	}
	s.arena.left.Go(func() {
		time.Sleep(stopsWithin)
		if now, still := s.running(); now == n && still == run && n.Err() == nil {
			s.arena.breach(s.name, "is still running %v after a failed write", stopsWithin)
		}
	})
}

// A flip is one corrupt bit on a disk. It is applied when the data is read.
type flip struct {
	of       part
	entry    uint64 // index of the entry
	snapshot string // id of the snapshot
	field    int    // which of its fields
	place    int    // of the byte or the bit, modulo their number
	bit      int    // in the byte
}

// A part is a kind of data on a disk.
type part string

const (
	inEntry    part = "an entry of the log"
	inStable   part = "a stable value"
	inSnapshot part = "the newest snapshot"
	isMissing  part = "an entry missing from the middle of the log"
)

// Flip corrupts one bit on a disk that is not open. It returns the affected part, or "" if the
// disk has neither entries nor snapshots. The returned function restores the bit.
func (d *Disk) Flip() (of part, back func(), err error) {
	stores, err := d.kept.Open()
	if err != nil {
		return "", nil, err
	}
	defer stores.Close()
	f := &flip{of: inStable, field: d.draw(5), place: d.draw(1 << 20), bit: d.draw(8)}
	first, err := stores.Log.FirstIndex()
	if err != nil {
		return "", nil, err
	}
	last, err := stores.Log.LastIndex()
	if err != nil {
		return "", nil, err
	}
	snapshots, err := stores.Snapshots.List()
	if err != nil {
		return "", nil, err
	}
	switch choice := d.draw(5); {
	case last == 0 && len(snapshots) == 0:
		return "", func() {}, nil
	case choice == 4 && last > first+1:
		f.of, f.entry = isMissing, first+1+uint64(d.draw(int(last-first-1)))
	case choice < 2 && last > 0:
		f.of, f.entry = inEntry, first+uint64(d.draw(int(last-first+1)))
	case choice == 2 && len(snapshots) > 0:
		f.of, f.snapshot = inSnapshot, snapshots[0].ID
	}
	d.setFlip(f)
	return f.of, func() { d.setFlip(nil) }, nil
}

func (d *Disk) setFlip(f *flip) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.flip = f
}

// flipped returns the flip of a part, nil if there is none.
func (d *Disk) flipped(of part) *flip {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.flip == nil || d.flip.of != of {
		return nil
	}
	return d.flip
}

func (f *flip) bytes(b []byte) []byte {
	if len(b) == 0 {
		return b
	}
	b = slices.Clone(b)
	b[f.place%len(b)] ^= 1 << f.bit
	return b
}

func (f *flip) number(n uint64) uint64 { return n ^ 1<<(f.place%64) }

// inEntry flips the bit in an entry, which may have no data.
func (f *flip) inEntry(entry *raft.Log) {
	switch {
	case f.field == 0:
		entry.Index = f.number(entry.Index)
	case f.field == 1:
		entry.Term = f.number(entry.Term)
	case f.field == 2:
		entry.Type ^= 1 << f.bit
	case f.field == 3 || len(entry.Data) == 0:
		entry.Extensions = f.bytes(entry.Extensions)
	default:
		entry.Data = f.bytes(entry.Data)
	}
}

// inMeta flips the bit in a snapshot's metadata, unless it is in the content.
func (f *flip) inMeta(meta *raft.SnapshotMeta) {
	if meta.ID != f.snapshot {
		return
	}
	switch f.field {
	case 0:
		meta.Index = f.number(meta.Index)
	case 1:
		meta.Term = f.number(meta.Term)
	case 2:
		meta.ConfigurationIndex = f.number(meta.ConfigurationIndex)
	}
}

// inContent returns a snapshot's content with the bit flipped, if it is there.
func (f *flip) inContent(meta *raft.SnapshotMeta, content io.ReadCloser) io.ReadCloser {
	if meta.ID != f.snapshot || f.field <= 2 || meta.Size == 0 {
		return content
	}
	return &flippedContent{content, int64(f.place) % meta.Size, 1 << f.bit}
}

type flippedContent struct {
	io.ReadCloser
	left int64 // bytes before the one with the bit
	bit  byte
}

// Read implements io.Reader.
func (c *flippedContent) Read(p []byte) (int, error) {
	n, err := c.ReadCloser.Read(p)
	if c.left >= 0 && c.left < int64(n) {
		p[c.left] ^= c.bit
	}
	c.left -= int64(n)
	return n, err
}

// flipBits corrupts one bit on the disk of each stopped node. The node must refuse to start and
// name the damage. It may only skip a damaged snapshot if an older one and the log cover it. To
// heal the fault, the bit is restored, or the node is removed and rejoins with an empty disk.
func (a *arena) flipBits(_ *plan.Fault, names []string) func() {
	return each(names, func(name string) func() { return a.flipBit(a.nodes[name]) })
}

func (a *arena) flipBit(s *server) (heal func()) {
	a.bringDown(s)
	s.turn <- struct{}{}
	disk := s.disk()
	of, back, err := disk.Flip()
	switch {
	case err != nil:
		a.fail("flip a bit of %s: %w", s.name, err)
		back = func() {}
	case of == "":
		a.note("no bit of " + s.name + " flips: its disk is empty")
	default:
		a.probeFlip(s, of)
	}
	<-s.turn
	return func() {
		if of == "" || disk.draw(2) == 0 || !a.rejoin(s) {
			back()
			a.restart(s)
		}
	}
}

// probeFlip starts a node from a disk with a flipped bit. The caller holds the
// server's turn.
func (a *arena) probeFlip(s *server, of part) {
	err := s.start()
	switch {
	case err == nil && of != inSnapshot:
		a.breach(s.name, "started despite a flipped bit in %s", of)
	case err != nil && of != inSnapshot && !strings.Contains(err.Error(), diskName+" is damaged"):
		a.breach(s.name, "did not identify the damage in %s: %v", of, err)
	case err != nil:
		a.note(err.Error())
	default:
		s.mayStopNow() // other faults may strike its disk
	}
}

// rejoin makes a stopped node rejoin with an empty disk. It returns false if the cluster cannot
// spare the node.
func (a *arena) rejoin(s *server) bool {
	if !a.mayChange() {
		return false
	}
	defer func() { <-a.changing }()
	if !a.mayLeave(s.name) {
		return false
	}
	a.replaceDisk(s)
	a.restart(s)
	a.awaitMember(s)
	return true
}
