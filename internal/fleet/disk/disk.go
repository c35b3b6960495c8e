// Package disk finds out whether a replica's own disk still takes writes.
package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"syscall"
	"time"
)

const (
	// slowAfter and hungAfter are how long a write must take for ErrSlow and for ErrFailed. The gap
	// lets all replicas notice a shared fault before the first one reports a failure.
	slowAfter = 10 * time.Second
	hungAfter = 20 * time.Second

	probeBytes = 16 << 10 // more than a file system stores in an inode
)

var (
	// ErrFailed means that the disk refuses writes, or hangs.
	ErrFailed = errors.New("this replica's disk has failed")
	// ErrSlow means that the disk is either slow or about to count as failed.
	ErrSlow = errors.New("this replica's disk is slow")
)

// A Probe writes to a directory in the background, because a call on a hung disk cannot be cancelled.
type Probe struct {
	dir   string
	write func(dir string) error

	mu      sync.Mutex
	began   time.Time // of the running write; zero without one
	used    bool      // a write has succeeded, so the replica may depend on the directory
	failure error     // of the last write
}

// NewProbe returns a Probe that has written nothing yet. A directory that has been read-only from
// the start does not fail, because a replica without a node may need none.
func NewProbe(dir string) *Probe { return &Probe{dir: dir, write: writeFile} }

// With returns a fleet's Ping, which checks the disk and then calls next unless that is nil.
func (p *Probe) With(next func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		verdict := p.check()
		if next == nil || errors.Is(verdict, ErrFailed) {
			return verdict
		}
		if err := next(ctx); err != nil {
			return err
		}
		return verdict
	}
}

// check starts a write unless one is running, and evaluates the earlier ones.
func (p *Probe) check() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.began.IsZero() {
		p.began = time.Now()
		go p.run()
	}
	switch waited := time.Since(p.began); {
	case waited >= hungAfter:
		return fmt.Errorf("%w: a write to %s has not returned within %v", ErrFailed, p.dir, hungAfter)
	case p.failure != nil:
		return fmt.Errorf("%w: cannot write to %s: %w", ErrFailed, p.dir, p.failure)
	case waited >= slowAfter:
		return ErrSlow
	}
	return nil
}

func (p *Probe) run() {
	err := p.write(p.dir)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.began = time.Time{}
	p.used = p.used || err == nil
	p.failure = err
	readOnly := errors.Is(err, syscall.EROFS) || errors.Is(err, fs.ErrPermission)
	if readOnly && !p.used || errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, fs.ErrNotExist) {
		p.failure = nil // the disk is not the cause
	}
}

// writeFile removes its file first, so that a crash leaves nothing behind. Its error lacks the
// file's random name, which would change the replica's status each time.
func writeFile(dir string) error {
	f, err := os.CreateTemp(dir, ".probe-")
	if err == nil {
		removed := os.Remove(f.Name()) == nil
		_, err = f.Write(make([]byte, probeBytes))
		err = cmp.Or(err, f.Sync(), f.Close())
		if !removed { // Windows cannot remove an open file
			err = cmp.Or(err, os.Remove(f.Name()))
		}
	}
	var ofFile *fs.PathError
	if errors.As(err, &ofFile) {
		return ofFile.Err
	}
	return err
}
