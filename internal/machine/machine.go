package machine

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/watch"
)

// Config is what a [Machine] needs.
type Config struct {
	Clock tenure.Clock // the node's own; judges expiry
	// StoredAt returns the instant at which the entry of that index and term
	// was stored, if it is known. Such an instant lies after the holder's
	// request and before the apply, so it is as safe and tighter.
	StoredAt func(index, term uint64) (time.Duration, bool)
	// Fail is told, once, why nothing can be applied any more. It must not
	// block.
	Fail func(error)
	Ring *watch.Ring // of the node's watches
	// OnApply and OnRestore, if not nil, observe each applied entry and each restored
	// snapshot. They must not block, call the machine or keep the results.
	OnApply   func(entry Entry, results []fsm.Result)
	OnRestore func(index uint64)
}

// A Machine is the node's replica of the state and what the node saw of it.
// Apply, Pass and Restore are called one at a time, as the log has it; everything
// else can be called concurrently.
type Machine struct {
	cfg Config
	// leading makes Apply hand out results; a follower has no use for them.
	leading atomic.Bool

	seed fsm.Option

	applied atomic.Uint64 // index of the newest entry that is in state; set with the lock held

	mu       sync.RWMutex
	state    *fsm.State
	observed observed
	learned  learned
	since    time.Duration // from when on this node has seen every grant itself
	marker   time.Duration // when the standing restore marker was first seen
	failed   error
	history  history
	arrivals map[uint64]chan struct{} // of readers that wait for an index; closed when it is applied

	counts    [fsm.Cluster + 1][fsm.Invalid + 1]atomic.Uint64 // commands, by kind and result
	takeovers atomic.Uint64
	highest   atomic.Uint64 // epoch that was granted or renewed
}

// Pass takes in an entry that holds no commands.
func (m *Machine) Pass(index uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed == nil {
		m.state.Pass(index)
		m.reach(index)
	}
}

// New returns a machine with an empty state.
func New(cfg Config) *Machine {
	// Nobody who chooses keys can know where they fall in this node's index.
	seed := fsm.WithSeed(rand.Uint64(), rand.Uint64())
	return &Machine{cfg: cfg, seed: seed, state: fsm.New(seed), since: cfg.Clock.Now(), arrivals: make(map[uint64]chan struct{})}
}

// An Applied is what Apply gives to whoever proposed the entry.
type Applied struct {
	Index   uint64
	Results []fsm.Result // one for each command, in order
}

var recycled = sync.Pool{New: func() any { return new(Applied) }}

// Recycle lets a later Apply reuse a. Nothing may read it afterwards. It empties a, so that such
// a read fails every time, and not only when it meets another entry's results.
func (a *Applied) Recycle() {
	*a = Applied{Results: a.Results[:0]}
	recycled.Put(a)
}

// Lead says whether this node proposes entries, so that their results are
// wanted.
func (m *Machine) Lead(leading bool) { m.leading.Store(leading) }

// An Entry is commands in the log, as [fsm.AppendEntry] encodes them.
type Entry struct {
	Index, Term uint64
	Data        []byte
	AppendedAt  time.Time // the leader's wall clock; only OnApply reads it
}

// Apply applies an entry. On the leader it returns what came of it, else nil; nil
// too if nothing can be applied any more, and then the outcome is unknown.
func (m *Machine) Apply(entry Entry) *Applied {
	leading := m.leading.Load()
	applied := recycled.Get().(*Applied)
	results, err := m.apply(entry, applied.Results)
	if err != nil {
		m.cfg.Fail(err)
		return nil
	}
	*applied = Applied{Index: entry.Index, Results: results}
	if leading {
		return applied
	}
	applied.Recycle()
	return nil
}

func (m *Machine) apply(entry Entry, dst []fsm.Result) (results []fsm.Result, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed != nil {
		return nil, m.failed
	}
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("applying log entry %d: invariant violated: %v", entry.Index, p)
		}
		m.failed = err
	}()
	results, err = m.state.Apply(entry.Index, entry.Data, dst)
	if err != nil {
		return nil, fmt.Errorf("applying log entry %d: %w", entry.Index, err)
	}
	m.observe(entry, results)
	m.count(results)
	m.cfg.Ring.Append(entry.Index, events(entry.Index, results))
	if m.cfg.OnApply != nil {
		m.cfg.OnApply(entry, results)
	}
	m.reach(entry.Index)
	return results, nil
}

// reach notes that all of the log up to index is in the state. It needs m.mu.
func (m *Machine) reach(index uint64) {
	m.applied.Store(index)
	m.history.add(index, m.state.Checksum())
	m.arrive()
}

func (m *Machine) count(results []fsm.Result) {
	var counts [len(m.counts)][len(m.counts[0])]uint64
	for i := range results {
		counts[results[i].Kind][results[i].Code]++
		if epoch := results[i].Record.Epoch; epoch > m.highest.Load() {
			m.highest.Store(epoch)
		}
		if results[i].Previous.Epoch != 0 {
			m.takeovers.Add(1)
		}
	}
	for kind := range counts {
		for code, n := range counts[kind] {
			if n > 0 {
				m.counts[kind][code].Add(n)
			}
		}
	}
}

// A Count is how many commands of a kind had one result.
type Count struct {
	Kind, Result string
	Commands     uint64
}

// Counts returns how many commands this node has applied since it was opened,
// its replay of the log included. Results that a kind has not had yet are left
// out, but for the one that it is meant to have.
func (m *Machine) Counts() []Count {
	var out []Count
	for kind := fsm.Acquire; kind <= fsm.Cluster; kind++ {
		for code := fsm.Granted; code <= fsm.Invalid; code++ {
			if n := m.counts[kind][code].Load(); n > 0 || code == kind.Done() {
				out = append(out, Count{kind.String(), code.String(), n})
			}
		}
	}
	return out
}

// HighestGranted returns the highest epoch in the results since the node was opened.
func (m *Machine) HighestGranted() uint64 { return m.highest.Load() }

// Takeovers returns how many keys went to another owner after an expiry.
func (m *Machine) Takeovers() uint64 { return m.takeovers.Load() }

// events returns what watches see of an entry. Most entries renew only, and
// cost nothing here.
func events(index uint64, results []fsm.Result) []tenure.Event {
	count := 0
	for i := range results {
		if eventKind(&results[i]) != 0 {
			count++
		}
	}
	if count == 0 {
		return nil
	}
	out := make([]tenure.Event, 0, count)
	for i := range results {
		if kind := eventKind(&results[i]); kind != 0 {
			out = append(out, tenure.Event{Kind: kind, Index: index, Record: results[i].Record})
		}
	}
	return out
}

// eventKind returns 0 for what changed nothing that a watch reports.
func eventKind(r *fsm.Result) tenure.EventKind {
	switch {
	case r.Code == fsm.Granted:
		return tenure.EventGranted
	case r.Code == fsm.Released:
		return tenure.EventReleased
	case r.Code == fsm.Forgotten && !r.Repeated:
		return tenure.EventForgotten
	}
	return 0
}

// arrive wakes the readers that wait for what is applied now. It needs m.mu.
func (m *Machine) arrive() {
	for index, arrived := range m.arrivals {
		if index <= m.applied.Load() {
			close(arrived)
			delete(m.arrivals, index)
		}
	}
}

// Await blocks until the entry at index is applied here, or returns the
// context's error.
func (m *Machine) Await(ctx context.Context, index uint64) error {
	if m.applied.Load() >= index { // as at the leader: a flood of reads must not queue for the lock before what is applied next
		return nil
	}
	m.mu.Lock()
	if m.applied.Load() >= index {
		m.mu.Unlock()
		return nil
	}
	arrived := m.arrivals[index]
	if arrived == nil {
		arrived = make(chan struct{})
		m.arrivals[index] = arrived
	}
	m.mu.Unlock()
	select {
	case <-arrived:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// history remembers the checksums of the state at the newest applied entries,
// so that nodes which are not at the same index can compare one that both had.
type history struct {
	marks [historyMarks]mark
	count uint64 // of all marks ever added
}

// historyMarks bounds how far apart two nodes may be and still compare.
const historyMarks = 4096

// A mark is the checksum of the state after the entry at index.
type mark struct{ index, checksum uint64 }

func (h *history) add(index, checksum uint64) {
	h.marks[h.count%historyMarks] = mark{index, checksum}
	h.count++
}

// at finds the checksum at index by bisection: indexes only rise.
func (h *history) at(index uint64) (uint64, bool) {
	oldest := h.count - min(h.count, historyMarks)
	low, high := oldest, h.count
	for low < high {
		middle := low + (high-low)/2
		if m := h.marks[middle%historyMarks]; m.index == index {
			return m.checksum, true
		} else if m.index < index {
			low = middle + 1
		} else {
			high = middle
		}
	}
	return 0, false
}

// ChecksumAt returns the checksum that the state had after the entry at index;
// false if that is not known any more, or not yet, or index is no command's.
func (m *Machine) ChecksumAt(index uint64) (uint64, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.history.at(index)
}

// Applied returns the index up to which all of the log is in the state. Raft's own
// AppliedIndex runs ahead of it, by what the machine was handed and has not
// applied yet. The first entry of a term, which is Raft's, counts only with the
// one that follows it.
func (m *Machine) Applied() uint64 {
	return m.applied.Load()
}

// Checksum returns the index of the newest applied entry and the checksum of
// the state after it.
func (m *Machine) Checksum() (index, checksum uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.applied.Load(), m.state.Checksum()
}
