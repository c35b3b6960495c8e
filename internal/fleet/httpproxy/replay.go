package httpproxy

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"sync"
)

// A replay is a body that can be read again, as long as it is short.
type replay struct {
	rest    io.Reader
	reading sync.Mutex // taken by who reads of the rest, which may wait for the client

	mu     sync.Mutex
	reader *replayed // the newest; the ones before it read no more
	kept   bytes.Buffer
	spent  bool  // more was read than is kept
	err    error // of rest
}

var errSpent = errors.New("the request body is too large to send again")

// again returns a reader of the whole body.
func (b *replay) again() (io.ReadCloser, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.spent {
		return nil, errSpent
	}
	b.reader = &replayed{replay: b}
	return io.NopCloser(b.reader), nil
}

// stop ends the current reader and reports whether the body can be read again.
func (b *replay) stop() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.reader = nil
	return !b.spent
}

// result returns io.EOF or the error that ended the body, or nil if there may be more.
func (b *replay) result() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.err
}

// A replayed reads a body from its beginning. What one reads while the next one
// begins is kept for that.
type replayed struct {
	*replay
	at int
}

// Read reads what was kept, and then the rest.
func (r *replayed) Read(data []byte) (int, error) {
	if n, err := r.readKept(data); n > 0 || err != nil {
		return n, err
	}
	r.reading.Lock()
	defer r.reading.Unlock()
	if n, err := r.readKept(data); n > 0 || err != nil { // by the one before this one, meanwhile
		return n, err
	}
	n, err := r.rest.Read(data)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
	if !r.spent {
		r.kept.Write(data[:n])
	}
	if r.reader == r {
		r.at += n
	}
	return n, err
}

// readKept notes as well if what comes next is too much to be kept: before it is
// read, since the next reader may begin meanwhile.
func (r *replayed) readKept(data []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.reader != r {
		return 0, http.ErrBodyReadAfterClose
	}
	n := copy(data, r.kept.Bytes()[min(r.at, r.kept.Len()):])
	r.at += n
	if n == 0 && r.err != nil {
		return 0, r.err
	}
	r.spent = r.spent || n == 0 && r.kept.Len() >= mostKept
	return n, nil
}
