package storage

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/internal/exposition"
)

// DefaultStallAfter is the default of [GuardConfig.StallAfter].
const DefaultStallAfter = time.Second

// closeWait is how long Close waits for calls that still run, and for the stores
// to close.
const closeWait = 2 * time.Second

// A GuardConfig says how a guard judges and whom it tells.
type GuardConfig struct {
	// Clock is read when an entry is stored, for StoredAt.
	Clock tenure.Clock
	// CheckEntry reports the data of a command that is not as it was encoded.
	// It is called for every command before it is stored and by Check, from
	// several goroutines, and must not keep the data.
	CheckEntry func(data []byte) error
	// Fail is called once, with why the stores stopped for good. It runs on
	// the goroutine that made the failing call or on one of the guard's own,
	// and must neither block nor wait for Raft.
	Fail func(error)
	// StallAfter is how long a call into the log or the stable store may run
	// before Stalled tells; 0 is DefaultStallAfter.
	StallAfter time.Duration
	// FailAfter is how long any call may run before the stores fail; 0 is no limit.
	FailAfter time.Duration
	// LeadsOthers says that this node leads, and that there is another voter.
	// Raft's log asks in StoreLogs, on Raft's main loop, and answers Raft then
	// before the entries are on the disk: whoever sends them to the followers must
	// hold each answer back by AwaitStored. nil never is.
	LeadsOthers func() bool
	// Logger hears of stalls, and must not block; nil is nowhere.
	Logger hclog.Logger
}

// Guarded are stores behind a guard. All methods can be called concurrently.
type Guarded struct {
	inner   Stores
	cfg     GuardConfig
	stored  *storedAt
	writes  writeStats
	backlog *backlog

	stalls    atomic.Int32 // calls into the log and the stable store that take too long
	failure   atomic.Pointer[FailedError]
	truncated atomic.Bool // entries were deleted at the end and none stored since

	stable      Turn          // of the writers of stable values
	pendingTerm atomic.Uint64 // Raft's current term until it is on the disk, and then 0

	speed      speed
	stallLimit atomic.Int64 // a time.Duration

	logBase raft.SnapshotMeta // set by Check

	shortages atomic.Uint64 // calls for snapshots that failed by one

	mu     sync.Mutex
	calls  int                 // that run
	closed bool                // no more calls
	idle   chan struct{}       // closed once closed and no call runs
	hidden map[string]struct{} // snapshots that Check could not read, by id
}

// A Turn is a lock that is held while a disk is waited for. Tests in virtual time
// need that to be no [sync.Mutex]: time stands still while somebody waits for one.
type Turn chan struct{}

// NewTurn returns a lock that nobody holds.
func NewTurn() Turn { return make(Turn, 1) }

// Lock waits until nobody else holds the lock, and takes it.
func (t Turn) Lock() { t <- struct{}{} }

// Unlock gives the lock back.
func (t Turn) Unlock() { <-t }

// Guard puts a guard before inner, which nothing else may use from then on. The
// caller closes the guard, which closes inner.
func Guard(inner Stores, cfg GuardConfig) *Guarded {
	inner.Name = cmp.Or(inner.Name, "the node's storage")
	cfg.Logger = cmp.Or(cfg.Logger, hclog.NewNullLogger())
	g := &Guarded{
		inner:  inner,
		cfg:    cfg,
		stored: &storedAt{ring: make([]storedEntry, storedSize)},
		idle:   make(chan struct{}),
		stable: NewTurn(),
		hidden: make(map[string]struct{}),
	}
	g.SetStallAfter(cmp.Or(cfg.StallAfter, DefaultStallAfter))
	g.backlog = &backlog{log: guardedLog{g}, changed: make(chan struct{})}
	return g
}

// ForRaft returns the stores as Raft may see them: a log or stable store call
// that fails, and every one after it, does not return but ends its goroutine.
// Snapshot calls return their errors, which Raft handles, except for Open.
func (g *Guarded) ForRaft() Stores {
	s := g.ForNode()
	s.Log, s.Stable, s.Snapshots = raftLog{guardedLog{g}}, &raftStable{stable: guardedStable{g}}, raftSnapshots{guardedSnapshots{g}}
	return s
}

// ForNode returns the stores for the node's own goroutines: all calls return
// their errors. A failure is a failure of the node all the same.
func (g *Guarded) ForNode() Stores {
	return Stores{
		Log:       guardedLog{g},
		Stable:    guardedStable{g},
		Snapshots: guardedSnapshots{g},
		Name:      g.inner.Name,
		Close:     g.Close,
	}
}

// Err returns the [*FailedError] that stopped the stores, or nil.
func (g *Guarded) Err() error {
	if f := g.failure.Load(); f != nil {
		return f
	}
	return nil
}

// Stalled reports whether the node should be silent, so that the others elect:
// a call into the log or the stable store has been running for longer than
// StallAfter, or the stores have failed. A stall ends by itself when the call
// returns. It reads two words and blocks on nothing.
func (g *Guarded) Stalled() bool {
	return g.stalls.Load() > 0 || g.failure.Load() != nil
}

// watched makes a call into the log or the stable store, for which Raft's main
// loop may wait.
func (g *Guarded) watched(op string, f func() error) error {
	return g.call(op, func() error {
		began := time.Now()
		late := time.AfterFunc(g.stallAfter(), func() {
			if g.stalls.Add(1) == 1 {
				g.cfg.Logger.Warn("disk stalled or file descriptors exhausted; node is paused", "operation", op)
			}
		})
		defer func() {
			if !late.Stop() && g.stalls.Add(-1) == 0 {
				g.cfg.Logger.Warn("disk recovered", "after", time.Since(began).Round(time.Millisecond), "operation", op)
			}
		}()
		return f()
	})
}

// call makes one call into the inner stores. Any error of f, a panic and a
// memory fault fail the stores: f keeps to itself what is no failure, such as
// an absent entry. What f did counts only if call returns nil.
func (g *Guarded) call(op string, f func() error) (err error) {
	if err := g.begin(); err != nil {
		return err
	}
	if limit := g.cfg.FailAfter; limit > 0 {
		defer time.AfterFunc(limit, func() {
			g.fail(&FailedError{Op: op, Err: fmt.Errorf("no response from the disk for %v", limit)})
		}).Stop()
	}
	// Votes that were cut short, or a page of them that the disk can't read, fault
	// when bolt touches its map. This makes it a panic on this goroutine.
	faults := debug.SetPanicOnFault(true)
	defer func() {
		debug.SetPanicOnFault(faults)
		var stack []byte
		if p := recover(); p != nil {
			err = g.damage("a call into it panicked: %v", p)
			stack = debug.Stack()
		}
		if err != nil {
			g.fail(&FailedError{Op: op, Err: err, Stack: stack})
		}
		if failed := g.end(); failed != nil {
			err = failed
		}
	}()
	return f()
}

func (g *Guarded) begin() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if f := g.failure.Load(); f != nil {
		return f
	}
	if g.closed {
		return ErrClosed
	}
	g.calls++
	return nil
}

// end returns the failure if the stores have failed while the call ran: then
// nothing that it did may be acknowledged.
func (g *Guarded) end() error {
	g.mu.Lock()
	g.calls--
	if g.closed && g.calls == 0 {
		close(g.idle)
	}
	g.mu.Unlock()
	return g.Err()
}

// fail stops the stores for good. Only the first failure counts.
func (g *Guarded) fail(f *FailedError) {
	f.Name = g.inner.Name
	var damage *DamageError
	if !errors.As(f.Err, &damage) {
		f.Advice = adviseDisk
	}
	if g.failure.CompareAndSwap(nil, f) {
		g.cfg.Fail(f)
	}
}

// Close ends the use of the stores, waits for the calls that run, and closes
// the inner stores. It returns within two seconds whatever the disk does:
// where a call hangs on, Close returns an error that says so, and the inner
// stores are closed when the call returns, if ever. A second Close returns
// ErrClosed at once.
func (g *Guarded) Close() error {
	if !g.refuseCalls() {
		return ErrClosed
	}
	closing := make(chan error, 1)
	go func() {
		<-g.idle
		closing <- withFaults(g.inner.Name, g.inner.Close)
	}()
	deadline := time.NewTimer(closeWait)
	defer deadline.Stop()
	select {
	case err := <-closing:
		return err
	case <-deadline.C:
		return fmt.Errorf("%s: left open, because a call into it hangs: it can't be opened again before this process exits", g.inner.Name)
	}
}

// refuseCalls makes the guard closed, and reports false if it was.
func (g *Guarded) refuseCalls() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	g.closed = true
	if g.calls == 0 {
		close(g.idle)
	}
	return true
}

// exitIfDown ends the goroutine if err says that the stores are failed or
// closed. Raft answers some errors with a panic and others by going on, as if
// the next try could be right; neither may happen, and a goroutine that ends
// runs its deferred calls, with which Raft answers who waits for it.
func exitIfDown(err error) error {
	var failed *FailedError
	if errors.As(err, &failed) || errors.Is(err, ErrClosed) {
		runtime.Goexit()
	}
	return err
}

// Go calls f on a goroutine of its own and reports how it ended: nil if f
// returned, [ErrEnded] if a failed store ended it, else an error that tells of
// its panic. What uses the stores as Raft sees them on behalf of the node, such
// as raft.NewRaft, runs inside it: elsewhere it would end the caller's
// goroutine. The channel takes the report whether or not anyone receives it; it
// may never come where the disk hangs.
func Go(f func()) <-chan error {
	done := make(chan error, 1)
	go func() {
		outcome := ErrEnded
		defer func() {
			if p := recover(); p != nil {
				outcome = fmt.Errorf("panic: %v\n%s", p, debug.Stack())
			}
			done <- outcome
		}()
		f()
		outcome = nil
	}()
	return done
}

// WriteStats count the writes of entries since the stores were opened.
type WriteStats struct {
	Writes  uint64        // each of one or more entries
	Entries uint64        // that they stored
	Bytes   uint64        // of the entries' data
	Total   time.Duration // that they took together
}

type writeStats struct {
	mu        sync.Mutex
	sum       WriteStats
	durations exposition.Histogram
}

func (s *writeStats) note(logs []*raft.Log, took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sum.Writes++
	s.sum.Entries += uint64(len(logs))
	for _, log := range logs {
		s.sum.Bytes += uint64(len(log.Data))
	}
	s.sum.Total += took
	s.durations.Observe(took)
}

// WriteDurations returns the distribution of the time that writes of entries took.
func (g *Guarded) WriteDurations() *exposition.Histogram { return &g.writes.durations }

// WriteStats returns the counts so far.
func (g *Guarded) WriteStats() WriteStats {
	g.writes.mu.Lock()
	defer g.writes.mu.Unlock()
	return g.writes.sum
}
