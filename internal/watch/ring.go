package watch

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"example.com/tenure"
)

// An entry is the events of one log entry, or of a gap. It never changes but
// for next.
type entry struct {
	index  uint64
	events []tenure.Event
	cost   int // of the events
	// next is the entry after this one; nil while this is the newest, and
	// dropped once this one has left the ring.
	next atomic.Pointer[entry]
}

// dropped stands behind an entry that has left the ring. It cuts the list, so
// that a watcher which stays there keeps one entry alive and not all after it.
var dropped = &entry{}

// A filter selects events.
type filter struct {
	prefix, key string
}

// first returns the place of the first event from place from on which the
// filter selects, or the number of events. It selects every gap.
func (f *filter) first(events []tenure.Event, from int) int {
	for i := from; i < len(events); i++ {
		e := &events[i]
		if e.Kind == tenure.EventMissed || f.selects(e.Record.Key) {
			return i
		}
	}
	return len(events)
}

func (f *filter) selects(key string) bool {
	if f.key != "" {
		return key == f.key
	}
	return len(key) >= len(f.prefix) && key[:len(f.prefix)] == f.prefix
}

// DefaultSize is how many events a node's ring keeps.
const DefaultSize = 65536

// A ring budgets the same memory for each event. Events with longer names use more
// of the budget, so the ring's memory hardly depends on the names.
const (
	eventBytes = 96 // about the size of a tenure.Event
	nameBytes  = 64 // of key and owner together
)

// cost returns how much of a ring's budget the events use.
func cost(events []tenure.Event) (bytes int) {
	for i := range events {
		r := &events[i].Record
		bytes += eventBytes + max(nameBytes, len(r.Key)+len(r.Owner))
	}
	return bytes
}

// ErrClosed is why the watchers of a closed ring, and a closed watcher, see no
// more.
var ErrClosed = errors.New("the watch is closed")

// A Ring keeps the newest events. Append and Reset are for one goroutine; all
// else can be called concurrently.
type Ring struct {
	// Age, if it is set before the first watch, says how old the state is that the
	// events are of; negative if that is not known.
	Age func() time.Duration

	size int
	kept int // cost of the events after oldest; only the writer uses it
	// oldest is the entry before the first one that is kept: all events with a
	// higher index are there.
	oldest   atomic.Pointer[entry]
	newest   atomic.Pointer[entry]
	notifier notifier
}

// NewRing returns a ring of the newest size events, at least one, which knows
// everything since log index 0. Nothing of it runs while nobody watches.
func NewRing(size int) *Ring {
	if size < 1 {
		panic(fmt.Sprintf("watch: a ring of %d events", size))
	}
	r := &Ring{size: size}
	start := &entry{}
	r.oldest.Store(start)
	r.newest.Store(start)
	r.notifier.init(r)
	return r
}

// Append adds the events that the log entry with that index made, if any, and
// keeps the slice. It never blocks, and its cost does not depend on the number
// of watchers. What the ring has had already is passed over: entries are applied
// again after an older snapshot was restored, and make the same events.
func (r *Ring) Append(index uint64, events []tenure.Event) {
	if len(events) > 0 && index > r.newest.Load().index {
		r.add(&entry{index: index, events: events})
	}
}

// Reset says that the state was replaced by a snapshot at that index: whoever
// has not seen everything up to there has missed changes.
func (r *Ring) Reset(index uint64) {
	if index > r.newest.Load().index {
		r.add(&entry{index: index, events: []tenure.Event{{Kind: tenure.EventMissed, Index: index}}})
	}
}

// Newest returns the index of the newest entry with events.
func (r *Ring) Newest() uint64 { return r.newest.Load().index }

// add links the entry, wakes whom it concerns, and drops what there is no room
// for. The newest entry stays, however large.
func (r *Ring) add(e *entry) {
	e.cost = cost(e.events)
	r.newest.Load().next.Store(e)
	r.newest.Store(e)
	r.notifier.signal()
	r.kept += e.cost
	for r.kept > r.size*(eventBytes+nameBytes) {
		old := r.oldest.Load()
		first := old.next.Load()
		if first == e {
			return
		}
		r.kept -= first.cost
		r.oldest.Store(first)
		old.next.Store(dropped)
	}
}

// since returns the entry after which a watch goes on that has seen everything
// up to index, or nil if some of what came after it is gone.
func (r *Ring) since(index uint64) *entry {
	for {
		e := r.oldest.Load()
		if e.index > index {
			return nil
		}
		for {
			next := e.next.Load()
			if next == nil || next != dropped && next.index > index {
				return e
			}
			if next == dropped {
				break // overtaken by the writer: look again
			}
			e = next
		}
	}
}

// Close ends all watches, and returns once nothing of the ring runs. It can be
// called again.
func (r *Ring) Close() { r.notifier.close() }
