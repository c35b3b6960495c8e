package migrate

import (
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// The recorded directories are young. An older one has large entries, and a log that
// was compacted, truncated and emptied. None of that may look like damage.
func TestBoltFileAfterDeletions(t *testing.T) {
	path := filepath.Join(t.TempDir(), boltName)
	store, err := raftboltdb.New(raftboltdb.Options{Path: path, NoSync: true, MsgpackUseNewTimeFormat: true})
	check(t, err)
	defer store.Close()
	check(t, store.Set([]byte(valuesKey), []byte("values")))
	random := rand.New(rand.NewPCG(1, 2))
	first, next := uint64(1), uint64(1)
	for step := range 100 {
		cut := first + random.Uint64N(next-first+1)
		switch random.IntN(10) {
		case 0:
			err, first = store.DeleteRange(first, cut-1), cut
		case 1:
			err, next = store.DeleteRange(cut, next), cut
		case 2:
			err, first = store.DeleteRange(first, next), next
		default:
			batch := make([]*raft.Log, 1+random.IntN(100))
			for i := range batch {
				batch[i] = &raft.Log{Index: next, Data: make([]byte, 1<<random.IntN(14))}
				next++
			}
			err = store.StoreLogs(batch)
		}
		check(t, err)
		data, err := readBolt(path)
		check(t, err)
		if got := uint64(len(data.entries)); got != next-first || got > 0 && data.entries[0].Index != first {
			t.Fatalf("step %d: read %d entries, want %d to %d", step, got, first, next-1)
		}
	}
}
