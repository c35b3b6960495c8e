package storage

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A backlog has the entries of a leader that are on their way to its disk while
// they are on their way to its followers. To Raft they are stored.
//
// Raft writes its own log first and sends then; so a commit would wait for two
// disks, one after the other. What makes it safe to answer Raft at once is that
// nothing is committed by the leader alone: with two or more voters it takes the
// answer of another one, and the transport holds each answer back until the
// leader's own disk has what it is about (see [Guarded.AwaitStored]). docs/design/raft.md
// has the argument, and what is therefore never put here.
type backlog struct {
	log guardedLog

	mu      sync.Mutex
	entries []*raft.Log // in order, without holes
	writing bool
	failed  error
	changed chan struct{} // closed when some were written or one can't be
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

// write writes what there is, as long as there is any.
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

// drain blocks until all that is there now is on the disk.
func (b *backlog) drain() error { return b.await(b.last(), nil) }

// AwaitStored blocks until this node's own disk has the entries of its log up to
// index. It returns an error if the disk can't store them, or takes so long that
// somebody else should lead.
func (g *Guarded) AwaitStored(index uint64) error {
	timer := time.NewTimer(g.stallAfter())
	defer timer.Stop()
	if err := g.backlog.await(index, timer.C); err != nil {
		return fmt.Errorf("entry %d is not on this node's own disk: %w", index, err)
	}
	return nil
}

// beside reports whether entries of Raft's may be written while they are sent. A
// change of the members never is: it may leave a single voter, who commits alone
// what came before.
func (g *Guarded) beside(entries []*raft.Log) bool {
	for _, entry := range entries {
		if entry == nil || entry.Type == raft.LogConfiguration {
			return false
		}
	}
	return g.cfg.LeadsOthers != nil && g.cfg.LeadsOthers()
}
