package history

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"example.com/tenure/fsm"
	"example.com/tenure/internal/fleet/keys"
)

// Limits of [Config.MaxBytes].
const (
	DefaultBytes = 64 << 20
	MinBytes     = 1 << 20
)

const (
	// writeDelay is how long events accumulate before they are written.
	writeDelay = 200 * time.Millisecond
	// maxBacklog is how many bytes of each stream can wait for the disk.
	maxBacklog = 8 << 20
)

// Config describes a [Log].
type Config struct {
	// Dir is created on the first write. Without it, MinBytes are kept in memory.
	Dir      string
	MaxBytes int64
	// Source identifies the Raft log. Files from another source are ignored.
	Source string
	// Warn is called when writes start to fail.
	Warn func(error)
}

// A Log is a node's history. Its methods can be called concurrently.
type Log struct {
	warn    func(error)
	wake    chan struct{}
	reading chan struct{} // one query at a time, to limit CPU and memory

	mu sync.Mutex
	// Fleet tenants have their own stream, so that a busy lock cannot evict their history.
	tenants, others stream
	reasons         reasons
}

// Open continues the history in cfg.Dir. Unreadable files become gaps.
func Open(cfg Config) *Log {
	l := &Log{warn: cfg.Warn, wake: make(chan struct{}, 1), reading: make(chan struct{}, 1), reasons: reasons{}}
	for name, s := range map[string]*stream{"tenants": &l.tenants, "keys": &l.others} {
		if cfg.Dir == "" {
			s.maxQueue = MinBytes / 2
			continue
		}
		s.maxQueue = maxBacklog
		s.files = &files{dir: filepath.Join(cfg.Dir, name), header: "tenure history 1 " + cfg.Source + "\n", limit: cfg.MaxBytes / 2}
		s.files.newestFirst(func(newest block) bool {
			s.open = block{after: newest.through, through: newest.through}
			return false
		})
	}
	return l
}

func (l *Log) streams() [2]*stream { return [...]*stream{&l.tenants, &l.others} }

// Apply records the results of a log entry. It does no I/O.
func (l *Log) Apply(index uint64, at time.Time, results []fsm.Result) {
	l.mu.Lock()
	defer l.mu.Unlock()
	newTenants, newOthers := l.tenants.cover(index, at.UnixMilli()), l.others.cover(index, at.UnixMilli())
	var e Event
	for i := range results {
		if results[i].Code == fsm.Renewed || !e.set(&results[i]) {
			continue
		}
		key := keys.Split(e.Key)
		e.Reason = l.reasons.observe(key, &e)
		if key.Kind == keys.Tenant && newTenants {
			l.tenants.open.add(&e)
		} else if key.Kind != keys.Tenant && newOthers && !key.IsReport() {
			l.others.open.add(&e)
		}
	}
	for _, s := range l.streams() {
		if s.files != nil && s.due() {
			select {
			case l.wake <- struct{}{}:
			default:
			}
		}
		if len(s.open.events) >= blockBytes {
			s.seal()
		}
	}
}

// Restore records that a snapshot replaced the log up to index.
func (l *Log) Restore(index uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.reasons)
	for _, s := range l.streams() {
		if index > s.open.through {
			s.seal()
			s.open = block{after: index, through: index}
		}
	}
}

// Run writes history to disk until ctx is cancelled, and then writes what is left.
func (l *Log) Run(ctx context.Context) {
	if l.tenants.files == nil {
		return
	}
	defer l.tenants.files.close()
	defer l.others.files.close()
	for last, failing := false, false; !last; {
		select {
		case <-l.wake:
		case <-ctx.Done():
		}
		select {
		case <-time.After(writeDelay):
		case <-ctx.Done():
			last = true
		}
		err := errors.Join(l.flush(&l.tenants, last), l.flush(&l.others, last))
		if err != nil && !failing {
			l.warn(err)
		}
		failing = err != nil
	}
}

func (l *Log) flush(s *stream, all bool) error {
	l.mu.Lock()
	if all || s.due() {
		s.seal()
	}
	blocks := slices.Clone(s.queue)
	l.mu.Unlock()
	for _, b := range blocks {
		if err := s.files.write(b); err != nil {
			return err
		}
		l.mu.Lock()
		s.dequeue(b.through)
		l.mu.Unlock()
	}
	return nil
}
