package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
)

// A recorder writes the history. What happens before its first line is known,
// which says what the fleet can do, it keeps in mind. Its methods can be called
// concurrently.
type recorder struct {
	begun       time.Time
	lastFailure atomic.Pointer[history.Event] // the latest error response

	mu     sync.Mutex
	ids    uint64
	early  []history.Event
	out    *history.Writer   // nil until it is open
	err    error             // the first one
	reigns map[string]uint64 // by key: the newest epoch of an answer
	owners map[string]string // by key: the likely owner at that epoch
	stalls time.Duration     // the sum of those recorded
	newest string            // the owner that the newest answer under a key's newest epoch told

	expected []uint64 // See [recorder.expect].
	appeared bool     // A read has returned one of those values.
}

func newRecorder() *recorder {
	return &recorder{begun: time.Now(), reigns: make(map[string]uint64), owners: make(map[string]string)}
}

// reset forgets all events so far. The history must not be open.
func (r *recorder) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.early = nil
	r.newest = ""
	clear(r.reigns)
	clear(r.owners)
}

func (r *recorder) now() time.Duration { return time.Since(r.begun) }

func (r *recorder) id() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ids++
	return r.ids
}

// write records an event, which happens now unless it has a time.
func (r *recorder) write(e history.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e.T = cmp.Or(e.T, r.now())
	if e.Kind == history.OK && e.Epoch >= r.reigns[e.Key] && e.Epoch > 0 {
		if e.Owner != "" || e.Epoch > r.reigns[e.Key] {
			r.owners[e.Key] = cmp.Or(e.Owner, e.Node)
		}
		r.reigns[e.Key], r.newest = e.Epoch, cmp.Or(e.Owner, r.newest)
	}
	if e.Kind == history.OK && e.F == history.Put && r.reigns[e.Key] == 0 {
		r.owners[e.Key] = cmp.Or(e.Owner, e.Node)
	}
	if e.Kind == history.OK && slices.ContainsFunc(r.expected, e.Values.Has) {
		r.appeared = true
	}
	if e.Kind == history.Work {
		r.newest = e.Node
	}
	if r.out == nil {
		r.early = append(r.early, e)
		return
	}
	r.err = errors.Join(r.err, r.out.Write(e))
}

// expect watches the following reads for some values.
func (r *recorder) expect(values []uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expected = append(r.expected, values...)
}

// expectedInVain reports whether values were expected, and no read has returned any of them.
func (r *recorder) expectedInVain() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.expected) > 0 && !r.appeared
}

// open writes the first line and all that has happened so far.
func (r *recorder) open(out *history.Writer, terms history.Terms) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.out = out
	err := out.Write(history.Event{Kind: history.Run, Terms: &terms})
	for _, e := range r.early {
		err = errors.Join(err, out.Write(e))
	}
	r.early = nil
	return err
}

// stall records that the host has not scheduled the harness since from.
func (r *recorder) stall(from time.Duration) {
	id, to := r.id(), r.now()
	r.write(history.Event{T: from, Kind: history.Fault, F: history.Stall, ID: id})
	r.write(history.Event{T: to, Kind: history.Heal, ID: id})
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stalls += to - from
}

func (r *recorder) stalled() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stalls
}

func (r *recorder) failure() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// latest returns the highest epoch that was reported for a key, and its likely owner.
// Unless responses name the owner, that is the first replica that responded with the epoch.
// Without epochs, it is the last one that acknowledged a write.
func (r *recorder) latest(key string) Ack {
	r.mu.Lock()
	defer r.mu.Unlock()
	return Ack{Epoch: r.reigns[key], Owner: r.owners[key]}
}

// owner returns the replica that owned a key not long ago, "" if nobody knows.
func (r *recorder) owner() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.newest
}

func (r *recorder) untested(format string, args ...any) {
	r.write(history.Event{Kind: history.Note, F: history.Untested, Msg: fmt.Sprintf(format, args...)})
}

// watchStalls records the times at which the host did not schedule the harness, until
// ctx is cancelled. The availability check does not count them against the service.
func (r *recorder) watchStalls(ctx context.Context) {
	for last := r.now(); nemesis.Sleep(ctx, retryWait); last = r.now() {
		if due := last + retryWait; r.now()-due > retryWait {
			r.stall(due)
		}
	}
}
