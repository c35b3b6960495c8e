package wire

import (
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/budget"
)

// A link is what both ends of a connection have: the queue of outgoing frames
// and the goroutine that writes it, the signs of life, and the end.
type link struct {
	conn   net.Conn
	config Config
	wake   chan struct{} // tells the writer that the queue is no longer empty
	ended  chan struct{}

	mu sync.Mutex
	// queue holds the frames that the writer has not taken. Whatever is in it
	// has surely not left.
	queue []byte
	taken uint64 // bytes that the writer took before what is in queue
	owed  int    // bytes of memory to give back once the queue has been written
	err   error  // why the link ended, or nil
	last  bool   // the writer ends once the queue is empty

	memory *budget.Account // of the serving end; nil has no bound

	reading   atomic.Bool // the reader is in Read
	heard     atomic.Bool // something came since the last beat
	silent    int         // beats in a row that heard nothing; the beat's own
	pinged    bool        // at the last beat
	beat      *time.Timer
	onSilence func(time.Duration) // if set, called at each beat with the current length of the silence
}

func (l *link) open(conn net.Conn, config Config) {
	l.conn = conn
	l.config = config.withDefaults()
	l.wake = make(chan struct{}, 1)
	l.ended = make(chan struct{})
	l.mu.Lock()
	defer l.mu.Unlock()
	l.beat = time.AfterFunc(l.untilBeat(), l.onBeat)
}

// put queues a frame. It is called with the lock held; the caller wakes the
// writer after unlocking if put says so. It never blocks.
func (l *link) put(f frame) (wake bool) {
	wake = len(l.queue) == 0
	l.queue = appendFrame(l.queue, f)
	return wake
}

func (l *link) wakeWriter() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// send queues a frame without an answer of its own. A link whose queue is full
// has a peer that doesn't read, and ends.
func (l *link) send(f frame) {
	l.mu.Lock()
	if l.err != nil {
		l.mu.Unlock()
		return
	}
	full := len(l.queue) > l.config.MaxQueued
	wake := !full && l.put(f)
	l.mu.Unlock()
	if full {
		l.end(fmt.Errorf("%w: %d bytes wait to be read by the other end", ErrOverload, l.config.MaxQueued))
	}
	if wake {
		l.wakeWriter()
	}
}

// write runs the writer. It takes all that is queued at once, which is what
// makes many concurrent callers cheap.
func (l *link) write() {
	var spare []byte
	for {
		select {
		case <-l.wake:
		case <-l.ended:
			return
		}
		runtime.Gosched() // let those who are about to queue do so
		batch, owed, last := l.take(spare)
		if len(batch) > 0 {
			if _, err := l.conn.Write(batch); err != nil {
				l.end(err)
				return
			}
			l.memory.Give(owed)
		}
		if last {
			return
		}
		spare = batch
		if cap(spare) > 2*readerBytes {
			spare = nil // a burst must not keep its memory for ever
		}
	}
}

// take empties the queue, and leaves spare as the next one. It takes nothing
// once the link has ended: what was judged as not sent then must not leave.
func (l *link) take(spare []byte) (batch []byte, owed int, last bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return nil, 0, true
	}
	batch, l.queue = l.queue, spare[:0]
	owed, l.owed = l.owed, 0
	l.taken += uint64(len(batch))
	return batch, owed, l.last
}

// finish makes the writer end after what is queued now.
func (l *link) finish() {
	l.mu.Lock()
	l.last = true
	l.mu.Unlock()
	l.wakeWriter()
}

// pong answers a ping, unless something is on its way already that is as good a
// sign of life: a peer that sends pings and reads nothing fills no queue.
func (l *link) pong() {
	l.mu.Lock()
	idle := len(l.queue) == 0
	l.mu.Unlock()
	if idle {
		l.send(frame{kind: kindPong})
	}
}

// readFrames hands on what comes, in frames with payloads of up to most bytes, until
// that fails or receive does.
func (l *link) readFrames(most int, receive func(frame) error) error {
	frames := newFrameReader(l, most, func() { l.heard.Store(true) }, l.memory)
	for {
		f, err := frames.next()
		if err == nil {
			err = receive(f)
		}
		if err != nil {
			return err
		}
	}
}

// Read reads from the connection.
func (l *link) Read(p []byte) (int, error) {
	l.reading.Store(true)
	defer l.reading.Store(false)
	return l.conn.Read(p)
}

// untilBeat returns the time until the multiple of PingInterval that is nearest to one PingInterval
// from now. A wakeup costs more than a beat or a pong, so all links share theirs.
func (l *link) untilBeat() time.Duration {
	now := time.Now()
	return now.Add(l.config.PingInterval).Round(l.config.PingInterval).Sub(now)
}

// onBeat runs once a PingInterval.
func (l *link) onBeat() {
	heard := l.heard.Swap(false)
	if heard || !l.reading.Load() { // a busy reader is not the peer's fault
		l.silent = 0
	} else {
		l.silent++
	}
	silence := time.Duration(max(l.silent-1, 0)) * l.config.PingInterval
	if silence >= l.config.PingTimeout {
		l.end(fmt.Errorf("%w for %v", ErrSilent, l.config.PingTimeout))
		return
	}
	if l.onSilence != nil {
		l.onSilence(silence)
	}
	// An end that can stall never skips two pings. On a slow path, a longer pause would return
	// as a silence one round trip later.
	if l.pinged = !heard || l.onSilence != nil && !l.pinged; l.pinged {
		l.send(frame{kind: kindPing})
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.beat.Reset(l.untilBeat())
	}
}

// end ends the link for a reason, of which the first one counts. It doesn't
// wait for the goroutines.
func (l *link) end(reason error) {
	if errors.Is(reason, io.EOF) {
		reason = fmt.Errorf("the other end closed the connection: %w", reason)
	}
	l.mu.Lock()
	first := l.err == nil
	if first {
		l.err = reason
		l.beat.Stop()
		close(l.ended)
	}
	l.mu.Unlock()
	if first {
		_ = l.conn.Close() // nothing more is expected of it
	}
}

// reason returns why the link ended, or nil.
func (l *link) reason() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}
