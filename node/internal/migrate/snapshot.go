package migrate

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"example.com/tenure/fsm"
	"example.com/tenure/internal/osfile"
	"example.com/tenure/node/internal/storage"
)

type snapshot struct {
	meta  raft.SnapshotMeta
	state *fsm.State
}

// readNewestSnapshot reads the directory of raft.FileSnapshotStore. It skips a damaged
// snapshot only if the log, which ends at lastEntry, reaches as far. The storage guard
// later checks that the log also starts early enough.
func readNewestSnapshot(dir string, lastEntry uint64) (*snapshot, error) {
	files, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var found []raft.SnapshotMeta
	for _, file := range files {
		meta := raft.SnapshotMeta{ID: file.Name()}
		if _, err := fmt.Sscanf(meta.ID, "%d-%d-", &meta.Term, &meta.Index); err == nil && !strings.HasSuffix(meta.ID, ".tmp") {
			found = append(found, meta)
		}
	}
	slices.SortFunc(found, func(a, b raft.SnapshotMeta) int { return cmp.Compare(b.Index, a.Index) })
	for _, meta := range found {
		s, err := readSnapshot(filepath.Join(dir, meta.ID, "state.bin"))
		if err == nil {
			return s, nil
		}
		if lastEntry < meta.Index {
			return nil, fmt.Errorf("snapshot %s: %w", meta.ID, err)
		}
	}
	return nil, nil
}

func readSnapshot(path string) (*snapshot, error) {
	b, err := osfile.ReadFile(path, maxFileBytes)
	if err != nil {
		return nil, err
	}
	meta, size, err := storage.ReadSnapshotSeal(bytes.NewReader(b))
	if err != nil {
		return nil, err
	}
	state, err := convertState(b[size:])
	if err != nil {
		return nil, err
	}
	// A node that replays the log counts configuration entries; format 1 did not.
	state.Pass(meta.ConfigurationIndex)
	return &snapshot{meta, state}, nil
}

// convertState decodes a state. The state checksum that the old release computed over
// all records is copied, so fsm.Restore verifies the conversion.
func convertState(old []byte) (*fsm.State, error) {
	r, err := newRewriter(old)
	if err != nil {
		return nil, err
	}
	r.copyBytes(uint64(len("tenure state\n")) + 1) // magic and version
	r.copyFields("tnnnnnnn")                       // cluster-wide values, unchanged
	var owners uint64
	for r.copyNumber() != 0 { // slot
		r.copyFields("t") // key
		epoch, sinceForgotten := r.number(), r.number()
		if r.copyNumber() == owners { // an owner's first record has its name
			r.copyFields("t")
			owners++
		}
		r.copyFields("t") // request ID
		r.put(epoch)
		r.put(epoch - sinceForgotten)
		r.copyFields("n") // serial
		if held := r.copyNumber() != 0; held {
			r.put(r.number() << 1) // TTL; the low bit is the one-off flag
		}
	}
	converted, err := r.finish()
	if err != nil {
		return nil, err
	}
	return fsm.Restore(bytes.NewReader(converted))
}

func (s *snapshot) write(store raft.SnapshotStore) error {
	sink, err := store.Create(s.meta.Version, s.meta.Index, s.meta.Term, s.meta.Configuration, s.meta.ConfigurationIndex, nil)
	if err != nil {
		return err
	}
	if _, err := s.state.Snapshot().WriteTo(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}
