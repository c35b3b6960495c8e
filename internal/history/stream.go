package history

import (
	"bytes"
	"cmp"
	"iter"
	"slices"
	"time"
)

const (
	// blockBytes is the size at which a block is sealed, at the end of a log entry.
	blockBytes = 32 << 10
	// A block without events is sealed once it covers idleBlock, so that a crash does
	// not turn a quiet period into a gap.
	idleBlock = 30 * time.Second
)

// A stream is the history of one class of keys. The Log's lock guards all but files.
type stream struct {
	files *files // nil if history is kept in memory only

	open     block
	queue    []block // sealed and not written yet
	queued   int     // bytes in queue
	maxQueue int
}

// cover extends the open block to a log entry. It returns false for an entry that is
// already recorded, as when the log is replayed.
func (s *stream) cover(index uint64, millis int64) bool {
	if index <= s.open.through {
		return false
	}
	s.open.through, s.open.first, s.open.last = index, cmp.Or(s.open.first, millis), millis
	return true
}

// due reports whether the open block is worth writing.
func (s *stream) due() bool {
	return len(s.open.events) > 0 || s.open.last-s.open.first >= idleBlock.Milliseconds()
}

// seal queues the open block, dropping the oldest blocks of a full queue.
func (s *stream) seal() {
	if s.open.through == s.open.after {
		return
	}
	sealed := s.open
	sealed.events = bytes.Clone(s.open.events)
	s.open = block{after: sealed.through, through: sealed.through, events: s.open.events[:0]}
	s.queue, s.queued = append(s.queue, sealed), s.queued+sealed.size()
	for s.queued > s.maxQueue {
		s.dequeue(s.queue[0].through)
	}
}

// dequeue removes the blocks up to a log index.
func (s *stream) dequeue(through uint64) {
	for len(s.queue) > 0 && s.queue[0].through <= through {
		s.queued -= s.queue[0].size()
		s.queue[0], s.queue = block{}, s.queue[1:]
	}
}

// newestFirst returns the current blocks. The sequence is used without the lock.
func (s *stream) newestFirst() iter.Seq[block] {
	open := s.open
	open.events = bytes.Clone(open.events)
	memory := append(slices.Clone(s.queue), open)
	return func(yield func(block) bool) {
		for _, b := range slices.Backward(memory) {
			if !yield(b) {
				return
			}
		}
		if s.files == nil {
			return
		}
		next := memory[0].after
		for b := range s.files.newestFirst {
			if b.through > next {
				continue // written since, or yielded already
			}
			next = b.after
			if !yield(b) {
				return
			}
		}
	}
}
