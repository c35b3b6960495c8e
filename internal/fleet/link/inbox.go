package link

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// An inbox lets two goroutines take turns at one source: one reads ahead, and the other consumes.
type inbox struct {
	source  net.Conn
	readers atomic.Int32 // This many calls of Read are running.

	mu      sync.Mutex
	changed sync.Cond
	busy    bool // A read of source is running.
	unread  []byte

	deadline time.Time
	lifted   bool // The deadline has passed, and fill has removed it from source.
}

// applyDeadline must be called with the lock held.
func (in *inbox) applyDeadline() error {
	in.lifted = false
	return in.source.SetReadDeadline(in.deadline)
}

func (in *inbox) Read(p []byte) (int, error) {
	in.readers.Add(1)
	defer in.readers.Add(-1)
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.lifted && len(in.unread) == 0 {
		_ = in.applyDeadline() // The read reports a closed connection.
	}
	for in.busy && len(in.unread) == 0 {
		in.changed.Wait()
	}
	if len(in.unread) == 0 {
		return in.readSource(p)
	}
	n := copy(p, in.unread)
	in.unread = in.unread[n:]
	if len(in.unread) == 0 {
		in.unread = nil
	}
	return n, nil
}

func (in *inbox) fill(piece []byte) (kept int, err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for in.busy {
		in.changed.Wait()
	}
	n, err := in.readSource(piece)
	in.unread = append(in.unread, piece[:n]...)
	if errors.Is(err, os.ErrDeadlineExceeded) && in.readers.Load() == 0 {
		in.lifted = true
		err = in.source.SetReadDeadline(time.Time{})
	}
	return len(in.unread), err
}

// readSource releases the lock during the read. The caller must hold it.
func (in *inbox) readSource(p []byte) (int, error) {
	in.busy = true
	in.mu.Unlock()
	defer func() {
		in.mu.Lock()
		in.busy = false
		in.changed.Broadcast()
	}()
	return in.source.Read(p)
}
