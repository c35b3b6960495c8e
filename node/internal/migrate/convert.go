package migrate

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/node/internal/storage"
)

// Keys of the stable store, the same in all formats.
const (
	valuesKey   = "tenure"          // all stable values under one checksum
	identityKey = "tenure.identity" // one of those values
)

// entriesPerSync is how many entries are written at a time.
const entriesPerSync = 512

// nodeData is the content of a directory of format 1.
type nodeData struct {
	values   []byte
	entries  []*raft.Log
	snapshot *snapshot // nil if there is none
}

// convert writes the format 1 data in dir to the empty storage target, and reads it back.
func convert(dir string, target storage.Storage) error {
	data, err := read(dir)
	if err != nil {
		return err
	}
	stores, err := target.Open()
	if err != nil {
		return err
	}
	err = stores.Stable.Set([]byte(valuesKey), data.values)
	guard := storage.Guard(stores, storage.GuardConfig{Clock: tenure.MonotonicClock(), CheckEntry: fsm.CheckEntry, Fail: func(error) {}})
	if err == nil {
		err = data.write(guard.ForNode())
	}
	if err == nil {
		err = guard.Check()
	}
	var damage *storage.DamageError
	if errors.As(err, &damage) {
		err = errors.New(damage.What) // its path and advice would refer to the copy
	}
	return errors.Join(err, guard.Close())
}

// read reads and checks dir, and returns its entries and snapshot in the current encoding.
func read(dir string) (*nodeData, error) {
	data, err := readBolt(filepath.Join(dir, boltName))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", boltName, err)
	}
	if len(data.entries) == 1 && string(data.entries[0].Data) == walMark {
		if data.entries, err = readWAL(filepath.Join(dir, walName)); err != nil {
			return nil, fmt.Errorf("%s: %w", walName, err)
		}
	} else if stray, _ := readWAL(filepath.Join(dir, walName)); len(stray) > 0 {
		return nil, fmt.Errorf("%s has entries, but %s belongs to another log", walName, boltName)
	}
	var last uint64
	for _, entry := range data.entries {
		if last != 0 && entry.Index != last+1 {
			return nil, fmt.Errorf("entry %d follows entry %d", entry.Index, last)
		}
		err := storage.CheckEntrySeal(entry)
		if err == nil && entry.Type == raft.LogCommand {
			entry.Data, err = convertEntry(entry.Data)
		}
		if err != nil {
			return nil, fmt.Errorf("entry %d: %w", entry.Index, err)
		}
		entry.Extensions, last = nil, entry.Index // the guard seals it again
	}
	data.snapshot, err = readNewestSnapshot(filepath.Join(dir, snapshotsName), last)
	return data, err
}

func (d *nodeData) write(stores storage.Stores) error {
	if d.snapshot != nil {
		if err := d.snapshot.write(stores.Snapshots); err != nil {
			return err
		}
	}
	for batch := range slices.Chunk(d.entries, entriesPerSync) {
		if err := stores.Log.StoreLogs(batch); err != nil {
			return err
		}
	}
	return d.convertIdentity(stores.Stable)
}

// identity is a node's identity in format 1. Later formats lack Founders and Told.
type identity struct {
	ID          string          `json:"id"`
	Incarnation string          `json:"incarnation"`
	ClusterID   string          `json:"cluster_id,omitempty"`
	LargestTTL  int64           `json:"largest_ttl_ms,omitempty"`
	Founders    json.RawMessage `json:"founders,omitempty"` // on the node that ran the bootstrap
	Told        bool            `json:"told,omitempty"`     // all founders know the cluster
	Admitted    bool            `json:"admitted,omitempty"`
	Removed     bool            `json:"removed,omitempty"`
	Addr        string          `json:"addr,omitempty"`
}

// convertIdentity turns a founding member into one that has joined. Format 1 has no
// record of the bootstrap in the form that later formats expect.
func (d *nodeData) convertIdentity(stable raft.StableStore) error {
	value, err := stable.Get([]byte(identityKey))
	if err != nil && err.Error() == "not found" {
		return nil // the node stopped during its first start
	}
	var id identity
	if err == nil {
		err = json.Unmarshal(value, &id)
	}
	if err != nil {
		return fmt.Errorf("node identity: %w", err)
	}
	if id.Founders != nil && !id.Told && d.snapshot == nil && len(d.entries) <= 1 {
		return errors.New("the cluster's bootstrap is incomplete: run release 68f3dd0 on all nodes until they are ready")
	}
	id.Founders, id.Told = nil, false
	id.Admitted = id.Admitted || slices.ContainsFunc(d.members().Servers, func(s raft.Server) bool {
		return string(s.ID) == id.ID+"/"+id.Incarnation && s.Suffrage == raft.Voter
	})
	if value, err = json.Marshal(id); err != nil {
		return err
	}
	return stable.Set([]byte(identityKey), value)
}

// members returns the newest configuration.
func (d *nodeData) members() raft.Configuration {
	var base raft.SnapshotMeta
	if d.snapshot != nil {
		base = d.snapshot.meta
	}
	for _, entry := range slices.Backward(d.entries) {
		if entry.Type == raft.LogConfiguration && entry.Index > base.Index {
			return raft.DecodeConfiguration(entry.Data)
		}
	}
	return base.Configuration
}
