package virtual

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/node"
)

// diskName identifies the disk in a node's messages.
const diskName = "virtual disk"

// A Disk is a simulated node.Storage. A crash preserves synced data, and completes, tears or
// loses the writes in progress. The disk also keeps compacted entries, so that the whole log
// can be checked. Faults can make it fail, slow down or hang.
type Disk struct {
	kept node.Storage

	mu       sync.Mutex
	rng      *rand.Rand
	faults   diskFaults
	flip     *flip
	use      *use                // nil while nobody has it open
	applied  uint64              // of the newest snapshot that the node took itself
	entries  map[uint64]raft.Log // that it applied and deleted
	values   map[string]bool     // names of stable values, which a store does not list
	first    map[entryID]time.Time
	installs func(index uint64) // called for each snapshot from the leader
	fails    func()             // called for each failed write
}

// NewDisk returns an empty disk. The seed determines the outcome of interrupted writes. The
// node's goroutines call installs for each installed snapshot, and fails for each failed write.
func NewDisk(seed uint64, installs func(index uint64), fails func()) *Disk {
	return &Disk{
		kept: node.MemoryStorage(), rng: rand.New(rand.NewPCG(seed, 5)), entries: make(map[uint64]raft.Log), values: make(map[string]bool), first: make(map[entryID]time.Time),
		installs: installs, fails: fails,
	}
}

// draw returns a random number below outcomes.
func (d *Disk) draw(outcomes int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rng.IntN(outcomes)
}

// Open implements node.Storage, for a process that is never paused and has no descriptor limit.
func (d *Disk) Open() (node.Stores, error) { return d.open(nil, nil) }

func (d *Disk) open(still *standstill, host *Host) (node.Stores, error) {
	stores, err := d.kept.Open()
	if err != nil {
		return node.Stores{}, err
	}
	u := &use{disk: d, stores: stores, still: still, host: host, fails: d.fails, ended: make(chan struct{}), pending: make(map[*write]struct{})}
	d.mu.Lock()
	d.use = u
	d.mu.Unlock()
	return node.Stores{
		Log: diskLog{u, stores.Log}, Stable: diskStable{u, stores.Stable}, Snapshots: diskSnapshots{u, stores.Snapshots},
		Name: diskName, Close: u.close,
	}, nil
}

// uses returns how many processes have the disk open: one or none.
func (d *Disk) uses() int {
	d.mu.Lock()
	u := d.use
	d.mu.Unlock()
	if u == nil {
		return 0
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.stores.Close == nil {
		return 0
	}
	return 1
}

// Crash closes the disk immediately. Each write in progress is stored completely, partly or not
// at all, and later writes of that process fail.
func (d *Disk) Crash() {
	d.mu.Lock()
	u := d.use
	d.use = nil
	d.mu.Unlock()
	if u != nil {
		u.cutShort()
		_ = u.close() // of memory
	}
}

// Committed calls f, in order, with each stored entry up to an index, and with each entry that
// the node applied and then deleted.
func (d *Disk) Committed(upTo uint64, f func(raft.Log)) error {
	stores, err := d.kept.Open()
	if err != nil {
		return err
	}
	defer stores.Close()
	first, err := stores.Log.FirstIndex()
	if err != nil {
		return err
	}
	last, err := stores.Log.LastIndex()
	if err != nil {
		return err
	}
	for i := uint64(1); i <= max(last, d.applied); i++ {
		entry, compacted := d.entries[i]
		switch {
		case first > 0 && i >= first && i <= min(last, max(upTo, d.applied)):
			if err := stores.Log.GetLog(i, &entry); err != nil {
				return err
			}
		case !compacted:
			continue // it came in a snapshot, or nobody knows that it is committed
		}
		f(entry)
	}
	return nil
}

// An entryID names one entry: no two of one term have the same index.
type entryID struct{ index, term uint64 }

// noteFirst records when each entry was first stored.
func (d *Disk) noteFirst(entries []*raft.Log) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, entry := range entries {
		id := entryID{entry.Index, entry.Term}
		if _, known := d.first[id]; !known {
			d.first[id] = time.Now()
		}
	}
}

// storedAt returns when an entry was first stored, and whether it was stored.
func (d *Disk) storedAt(entry *raft.Log) (time.Time, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	at, known := d.first[entryID{entry.Index, entry.Term}]
	return at, known
}

type diskLog struct {
	use *use
	raft.LogStore
}

// StoreLog implements raft.LogStore.
func (l diskLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore. An interrupted call may store a prefix of the entries, as
// the real log does.
func (l diskLog) StoreLogs(entries []*raft.Log) error {
	l.use.disk.noteFirst(entries)
	steps := make([]func() error, len(entries))
	for i, entry := range entries {
		steps[i] = func() error { return l.LogStore.StoreLog(entry) }
	}
	return l.use.write(steps...)
}

// GetLog implements raft.LogStore.
func (l diskLog) GetLog(index uint64, entry *raft.Log) error {
	if f := l.use.disk.flipped(isMissing); f != nil && f.entry == index {
		return raft.ErrLogNotFound
	}
	err := l.LogStore.GetLog(index, entry)
	if f := l.use.disk.flipped(inEntry); err == nil && f != nil && f.entry == index {
		f.inEntry(entry)
	}
	l.use.still.pass()
	return err
}

// DeleteRange implements raft.LogStore. It keeps a copy of the deleted entries that were
// applied. Entries that a snapshot from the leader replaces may be uncommitted, and are not
// kept.
func (l diskLog) DeleteRange(from, to uint64) error {
	return l.use.write(func() error {
		l.note(from, to)
		return l.LogStore.DeleteRange(from, to)
	})
}

func (l diskLog) note(from, to uint64) {
	d := l.use.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	for i := from; i <= min(to, d.applied); i++ {
		var entry raft.Log
		if l.LogStore.GetLog(i, &entry) == nil {
			d.entries[i] = entry
		}
	}
}

type diskStable struct {
	use *use
	raft.StableStore
}

// Set implements raft.StableStore.
func (s diskStable) Set(key, value []byte) error {
	s.use.disk.noteValue(key)
	s.use.wait(s.use.disk.diskFaults().delay) // bolt syncs twice, and the first sync changes no value
	return s.use.write(func() error { return s.StableStore.Set(key, value) })
}

// SetUint64 implements raft.StableStore.
func (s diskStable) SetUint64(key []byte, value uint64) error {
	s.use.disk.noteValue(key)
	return s.use.write(func() error { return s.StableStore.SetUint64(key, value) })
}

// Get implements raft.StableStore.
func (s diskStable) Get(key []byte) ([]byte, error) {
	value, err := s.StableStore.Get(key)
	if f := s.use.disk.flipped(inStable); err == nil && f != nil {
		value = f.bytes(value)
	}
	return value, err
}

func (d *Disk) noteValue(name []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.values[string(name)] = true
}

type diskSnapshots struct {
	use *use
	raft.SnapshotStore
}

// Create implements raft.SnapshotStore.
func (s diskSnapshots) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration, configurationIndex uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	if err := errors.Join(s.use.host.canOpen("a new snapshot"), s.use.write(nothing)); err != nil {
		return nil, err
	}
	sink, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	last, err := s.use.stores.Log.LastIndex()
	if err != nil {
		return nil, errors.Join(err, sink.Cancel())
	}
	return diskSink{sink, s.use, index, last < index}, nil
}

// List implements raft.SnapshotStore. It reads each of them.
func (s diskSnapshots) List() ([]*raft.SnapshotMeta, error) {
	if err := s.use.host.canOpen("the snapshots"); err != nil {
		return nil, err
	}
	return s.SnapshotStore.List()
}

// Open implements raft.SnapshotStore. A flipped bit does not affect List, because the real
// store also has the index and the term in the file name.
func (s diskSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if err := s.use.host.canOpen("snapshot " + id); err != nil {
		return nil, nil, err
	}
	meta, content, err := s.SnapshotStore.Open(id)
	if f := s.use.disk.flipped(inSnapshot); err == nil && f != nil {
		content = f.inContent(meta, content)
		f.inMeta(meta)
	}
	return meta, content, err
}

type diskSink struct {
	raft.SnapshotSink
	use       *use
	index     uint64
	installed bool // it is ahead of the log: it came from the leader
}

// Close implements raft.SnapshotSink.
func (s diskSink) Close() error {
	if err := s.use.write(nothing); err != nil {
		return errors.Join(err, s.SnapshotSink.Cancel())
	}
	err := s.SnapshotSink.Close()
	switch {
	case err != nil:
	case s.installed:
		s.use.disk.installs(s.index)
	default:
		s.use.disk.took(s.index)
	}
	return err
}

// took records a snapshot that the node took itself.
func (d *Disk) took(index uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.applied = max(d.applied, index)
}

// syncTakes is how long a write to a disk takes until it is synced.
const syncTakes = 200 * time.Microsecond

var errCrashed = errors.New("the process that used the disk has crashed")

// A use is one process's access to the disk, from Open to Close.
type use struct {
	disk   *Disk
	stores node.Stores
	still  *standstill   // of the process, nil for a probe
	host   *Host         // of the process, which has its descriptors
	fails  func()        // called for each failed write; nil for a probe
	ended  chan struct{} // closed when it is over

	mu      sync.Mutex
	over    bool
	pending map[*write]struct{}
}

// A write is a sequence of atomic steps that is in progress.
type write struct{ steps []func() error }

func nothing() error { return nil }

// write applies the steps after the disk's delay. If a crash or a failure interrupts it, a
// random prefix of the steps is applied.
func (u *use) write(steps ...func() error) error {
	w := &write{steps}
	if !u.still.pass() || !u.begin(w) {
		return errCrashed
	}
	u.wait(syncTakes + u.disk.diskFaults().delay)
	if release := u.disk.diskFaults().release; release != nil {
		select {
		case <-release:
		case <-u.ended:
		}
	}
	err := u.finish(w)
	u.still.pass() // the write completes even while the process is paused
	if u.fails != nil && errors.Is(err, errDisk) {
		u.fails()
	}
	return err
}

func (u *use) wait(d time.Duration) {
	select {
	case <-time.After(d):
	case <-u.ended:
	}
}

func (u *use) begin(w *write) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.over {
		u.pending[w] = struct{}{}
	}
	return !u.over
}

func (u *use) finish(w *write) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.over {
		return errCrashed
	}
	delete(u.pending, w)
	if faults := u.disk.diskFaults(); faults.failing > 0 {
		if faults.full == 0 {
			u.tear(w) // the caller does not learn how much was written
		}
		return errDisk
	}
	return w.apply(len(w.steps))
}

// apply runs the first n steps.
func (w *write) apply(n int) error {
	for _, step := range w.steps[:n] {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// tear runs a random prefix of a write's steps.
func (u *use) tear(w *write) { _ = w.apply(u.disk.draw(len(w.steps) + 1)) }

// cutShort ends the use and tears its writes in progress.
func (u *use) cutShort() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.over {
		return
	}
	for w := range u.pending {
		u.tear(w)
	}
	u.end()
}

func (u *use) end() {
	u.over = true
	close(u.ended)
}

func (u *use) close() error {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.over {
		u.end()
	}
	if u.stores.Close == nil {
		return nil
	}
	closing := u.stores.Close
	u.stores.Close = nil
	return closing()
}

var errDisk = errors.New("input/output error")

// diskFaults are the active faults of a disk. The zero value has none.
type diskFaults struct {
	failing int           // faults that make each write fail
	full    int           // those of them that store nothing
	hung    int           // faults that hang it
	release chan struct{} // closed when nothing hangs it any more
	delay   time.Duration // of each write
	changes int           // counts changes, for Probe
}

// Fail makes every write fail until heal is called. A failed write may still store some or all
// of its data. Calls can be nested.
func (d *Disk) Fail() (heal func()) {
	return d.change(func(a *diskFaults) { a.failing++ }, func(a *diskFaults) { a.failing-- })
}

// Fill makes every write fail without storing anything, until heal is called.
func (d *Disk) Fill() (heal func()) {
	return d.change(func(a *diskFaults) { a.failing++; a.full++ }, func(a *diskFaults) { a.failing--; a.full-- })
}

// Slow adds a delay to every sync until heal is called. A write to the stable store takes two
// syncs. The delays of several calls add up.
func (d *Disk) Slow(delay time.Duration) (heal func()) {
	return d.change(func(a *diskFaults) { a.delay += delay }, func(a *diskFaults) { a.delay -= delay })
}

// Hang blocks every write until heal is called. Calls can be nested.
func (d *Disk) Hang() (heal func()) {
	return d.change(func(a *diskFaults) {
		if a.hung++; a.hung == 1 {
			a.release = make(chan struct{})
		}
	}, func(a *diskFaults) {
		if a.hung--; a.hung == 0 {
			close(a.release)
			a.release = nil
		}
	})
}

func (d *Disk) change(take, back func(*diskFaults)) (heal func()) {
	change := func(change func(*diskFaults)) {
		d.mu.Lock()
		defer d.mu.Unlock()
		change(&d.faults)
		d.faults.changes++
	}
	change(take)
	return func() { change(back) }
}

func (d *Disk) diskFaults() diskFaults {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.faults
}

// probeWaits is how long a probe waits for a disk, at most.
const probeWaits = 20 * time.Millisecond

// Probe makes an empty write, and returns an error if the result does not match the active
// faults. It takes at most 20 ms, unless the faults change meanwhile.
func (d *Disk) Probe() error {
	for {
		is := d.diskFaults()
		err := d.probe(is)
		if d.diskFaults().changes == is.changes {
			return err
		}
	}
}

func (d *Disk) probe(is diskFaults) error {
	took, err := d.try(probeWaits)
	late := errors.Is(err, errCrashed)
	switch {
	case is.hung > 0 && !late:
		return fmt.Errorf("it hangs, and a write ended after %v: %w", took, err)
	case is.hung > 0 || late && is.delay+syncTakes > probeWaits:
		return nil
	case late:
		return fmt.Errorf("a write took more than %v", took)
	case took < is.delay+syncTakes:
		return fmt.Errorf("a write took %v, which was to be slowed by %v", took, is.delay)
	case errors.Is(err, errDisk) != (is.failing > 0):
		return fmt.Errorf("a write ended with %v, and %d faults make it fail", err, is.failing)
	}
	return nil
}

// try makes an empty write. It returns errCrashed if that takes longer than patience.
func (d *Disk) try(patience time.Duration) (time.Duration, error) {
	begun, probe := time.Now(), &use{disk: d, ended: make(chan struct{}), pending: make(map[*write]struct{})}
	timeout := time.AfterFunc(patience, probe.cutShort)
	defer timeout.Stop()
	err := probe.write(nothing)
	return time.Since(begun), err
}
