package process

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/workload"
	"example.com/tenure/node"
)

// A disk is a node.Storage that also archives compacted entries, so that the checkers can read
// the whole log.
type disk struct {
	kept     node.Storage
	dir      string
	installs func(index uint64)                      // called for each snapshot from the leader
	writes   func(entries []*raft.Log) (done func()) // called before each write of entries
}

// folderDisk returns the disk for a data directory.
func folderDisk(dir string) disk {
	return newDisk(node.DiskStorage(filepath.Join(dir, "node")), dir)
}

func newDisk(kept node.Storage, dir string) disk {
	return disk{kept: kept, dir: dir, installs: func(uint64) {}, writes: func([]*raft.Log) func() { return func() {} }}
}

func (d disk) archive() string { return filepath.Join(d.dir, "compacted.jsonl") }

// Open implements node.Storage.
func (d disk) Open() (node.Stores, error) {
	if err := os.MkdirAll(d.dir, 0o755); err != nil {
		return node.Stores{}, err
	}
	archive, err := os.OpenFile(d.archive(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return node.Stores{}, err
	}
	stores, err := d.kept.Open()
	if err != nil {
		return node.Stores{}, errors.Join(err, archive.Close())
	}
	closing := stores.Close
	log := &archivist{LogStore: stores.Log, archive: archive, writes: d.writes}
	stores.Snapshots = snapshots{stores.Snapshots, log, d.installs}
	stores.Log = log
	stores.Close = func() error { return errors.Join(closing(), archive.Close()) }
	return stores, nil
}

// An archivist is a log store that archives the entries that compaction deletes.
type archivist struct {
	raft.LogStore
	archive *os.File
	writes  func(entries []*raft.Log) (done func())

	// foreign is the log's last index when a snapshot arrived from the leader. Entries up to it may
	// never have been committed.
	foreign atomic.Uint64
}

// StoreLog implements raft.LogStore.
func (a *archivist) StoreLog(entry *raft.Log) error { return a.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (a *archivist) StoreLogs(entries []*raft.Log) error {
	defer a.writes(entries)()
	return a.LogStore.StoreLogs(entries)
}

// DeleteRange implements raft.LogStore. Entries that are deleted from the front were committed,
// unless a snapshot from the leader has replaced them.
func (a *archivist) DeleteRange(from, to uint64) error {
	first, err := a.FirstIndex()
	if err != nil {
		return err
	}
	if from == first {
		if err := a.write(max(from, a.foreign.Load()+1), to); err != nil {
			return fmt.Errorf("archive of the log: %w", err)
		}
	}
	return a.LogStore.DeleteRange(from, to)
}

func (a *archivist) write(from, to uint64) error {
	// The line before may have been torn by a kill. Then its entries were
	// not deleted.
	text := []byte{'\n'}
	for i := from; i <= to; i++ {
		var entry raft.Log
		if err := a.GetLog(i, &entry); errors.Is(err, raft.ErrLogNotFound) {
			continue
		} else if err != nil {
			return err
		}
		b, err := json.Marshal(&entry)
		if err != nil {
			return err
		}
		text = append(append(text, b...), '\n')
	}
	_, err := a.archive.Write(text)
	return err
}

type snapshots struct {
	raft.SnapshotStore
	log      *archivist
	installs func(index uint64)
}

// Create implements raft.SnapshotStore.
func (s snapshots) Create(
	version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration, configurationIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	last, err := s.log.LastIndex()
	if err != nil {
		return nil, errors.Join(err, sink.Cancel())
	}
	if last >= index {
		return sink, nil // it is the node's own
	}
	s.log.foreign.Store(last)
	return installed{sink, func() { s.installs(index) }}, nil
}

type installed struct {
	raft.SnapshotSink
	tell func()
}

// Close implements raft.SnapshotSink.
func (s installed) Close() error {
	err := s.SnapshotSink.Close()
	if err == nil {
		s.tell()
	}
	return err
}

// entries calls f for every archived or stored entry that was not overwritten. The node must be
// closed.
func (d disk) entries(f func(raft.Log)) error {
	compacted, err := os.ReadFile(d.archive())
	if err != nil {
		return err
	}
	for line := range bytes.SplitSeq(compacted, []byte{'\n'}) {
		var entry raft.Log
		if json.Unmarshal(line, &entry) == nil { // else it was torn: the log still has it
			f(entry)
		}
	}
	stores, err := d.kept.Open()
	if err != nil {
		return err
	}
	return errors.Join(each(stores.Log, f), stores.Close())
}

func each(log raft.LogStore, f func(raft.Log)) error {
	first, err := log.FirstIndex()
	if err != nil {
		return err
	}
	last, err := log.LastIndex()
	if err != nil || last == 0 {
		return err
	}
	for i := first; i <= last; i++ {
		var entry raft.Log
		if err := log.GetLog(i, &entry); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		f(entry)
	}
	return nil
}

// writeLog records the committed log from the nodes' disks. If two entries have the same index,
// it takes the later term, because a lagging node can keep uncommitted entries.
func (a *arena) writeLog(commit uint64) error {
	log := make(map[uint64]raft.Log)
	for i := range a.Plan.Nodes {
		lost, err := filepath.Glob(a.dataDir(plan.NodeName(i)) + ".lost-*")
		if err != nil {
			return err
		}
		for _, dir := range append(lost, a.dataDir(plan.NodeName(i))) {
			err := folderDisk(dir).entries(func(entry raft.Log) {
				if had, known := log[entry.Index]; entry.Index <= commit && (!known || had.Term < entry.Term) {
					log[entry.Index] = entry
				}
			})
			if err != nil {
				return fmt.Errorf("read the log in %s: %w", dir, err)
			}
		}
	}
	for index := uint64(1); index <= commit; index++ {
		entry, known := log[index]
		if !known {
			return fmt.Errorf("no disk has the committed entry %d", index)
		}
		if entry.Type != raft.LogCommand {
			continue
		}
		if err := a.writeEntry(entry); err != nil {
			return fmt.Errorf("entry %d: %w", index, err)
		}
	}
	return nil
}

// noteStored records when each entry was first stored.
func (a *arena) noteStored(s *storing) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, id := range s.Entries {
		if first, known := a.stored[id]; !known || s.At < first {
			a.stored[id] = s.At
		}
	}
}

func (a *arena) storedAt(entry raft.Log) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.stored[entryID{entry.Index, entry.Term}]
}

func (a *arena) writeEntry(entry raft.Log) error {
	events, err := workload.LogEvents(&entry, a.storedAt(entry))
	for _, e := range events {
		a.Record(e)
	}
	return err
}
