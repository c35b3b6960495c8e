package migrate

import (
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/released"
)

// One node has an entry in its snapshot, applied by the old release, while another
// replays it under the current rules. Both must reach the same state.
func TestReplayAgreesWithEverySnapshot(t *testing.T) {
	root := released.Extract(t, "68f3dd0")
	const last = 8437
	checksums := map[uint64]uint64{last: 0x733c83ae90a9eb4a} // as the old leader reported in status.json
	for _, node := range []string{"n1", "n2", "n3", "n4"} {
		data, err := read(filepath.Join(root, node))
		check(t, err)
		state := data.snapshot.state
		from := state.Index()
		for _, entry := range data.entries {
			switch {
			case entry.Index <= from:
			case entry.Type == raft.LogConfiguration:
				state.Pass(entry.Index)
			case entry.Type == raft.LogCommand:
				_, err := state.Apply(entry.Index, entry.Data, nil)
				check(t, err)
			}
			if want, seen := checksums[state.Index()]; seen && state.Checksum() != want {
				t.Fatalf("%s from index %d: the checksum at %d is %x, want %x", node, from, state.Index(), state.Checksum(), want)
			}
			checksums[state.Index()] = state.Checksum()
		}
		if lags := node == "n2"; !lags && state.Index() != last {
			t.Errorf("%s reached index %d, want %d", node, state.Index(), last)
		}
	}
}
