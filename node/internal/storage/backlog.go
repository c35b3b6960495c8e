package storage

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A backlog holds a leader's entries while they are written to its disk and sent to its
// followers in parallel. Raft considers them stored.
//
// Raft writes its own log before it sends, so a commit would wait for two disks in sequence.
// Returning early is safe because a leader with other voters needs a follower's response to
// commit. The transport delays each response until the leader's disk has the same entries (see
// [Guarded.AwaitStored]). node/internal/consensus/README.md has the argument and the exceptions.
type backlog struct {
	log guardedLog

	mu      sync.Mutex
	entries []*raft.Log // in order, without holes
	writing bool
	failed  error
	changed chan struct{} // closed after each write, successful or not
}

// add takes entries that follow the last ones.
func (b *backlog) add(entries []*raft.Log) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.entries = append(b.entries, entries...)
	if !b.writing && b.failed == nil {
		b.writing = true
		go b.write()
	}
}

// write stores entries until the backlog is empty or a write fails.
func (b *backlog) write() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.entries) > 0 && b.failed == nil {
		some := b.entries[:len(b.entries):len(b.entries)]
		b.mu.Unlock()
		err := b.log.store(some)
		b.mu.Lock()
		b.failed = err
		if err == nil {
			b.entries = b.entries[len(some):]
		}
		close(b.changed)
		b.changed = make(chan struct{})
	}
	b.writing = false
}

// get returns an entry that is not known to be on the disk yet.
func (b *backlog) get(index uint64, entry *raft.Log) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.entries) == 0 || index < b.entries[0].Index || index > b.entries[len(b.entries)-1].Index {
		return false
	}
	*entry = *b.entries[index-b.entries[0].Index]
	return true
}

// last returns the index of the last entry, 0 if there is none.
func (b *backlog) last() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.entries) == 0 {
		return 0
	}
	return b.entries[len(b.entries)-1].Index
}

// await blocks until no entry up to index is left, the stores are down, or the
// time is over.
func (b *backlog) await(index uint64, over <-chan time.Time) error {
	for {
		b.mu.Lock()
		done, failed, changed := len(b.entries) == 0 || b.entries[0].Index > index, b.failed, b.changed
		b.mu.Unlock()
		if done || failed != nil {
			return failed
		}
		select {
		case <-changed:
		case <-over:
			return errors.New("timed out")
		}
	}
}

// drain blocks until the current entries are on the disk.
func (b *backlog) drain() error { return b.await(b.last(), nil) }

// AwaitStored blocks until this node's disk has its log up to index. It returns an error if the
// disk fails or stalls.
func (g *Guarded) AwaitStored(index uint64) error {
	timer := time.NewTimer(g.stallAfter())
	defer timer.Stop()
	if err := g.backlog.await(index, timer.C); err != nil {
		return fmt.Errorf("entry %d is not on this node's own disk: %w", index, err)
	}
	return nil
}

// beside reports whether entries may be written while they are sent. A configuration entry may
// not, because it can leave a single voter, which commits all earlier entries alone.
func (g *Guarded) beside(entries []*raft.Log) bool {
	for _, entry := range entries {
		if entry == nil || entry.Type == raft.LogConfiguration {
			return false
		}
	}
	return g.cfg.LeadsOthers != nil && g.cfg.LeadsOthers()
}
