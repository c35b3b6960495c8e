package leader

import (
	"errors"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
)

// An entry of version 2 would stop the members that still run an older release.
func TestNewCommandsWaitForFinalize(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("old", "o", "1", time.Second, 0))
		commands := []fsm.Command{
			{Kind: fsm.Acquire, Key: "a", Owner: "o", RequestID: "1", TTL: time.Second, Unrecorded: true},
			{Kind: fsm.Acquire, Key: "b", Owner: "o", RequestID: "1", TTL: time.Second, Discard: true},
			{Kind: fsm.Release, Key: "old", Prune: true, Evidence: fsm.Evidence{Epoch: g.Record.Epoch, GrantIndex: g.Index}},
			{Kind: fsm.Cluster, Settings: fsm.Settings{StopFloor: true}},
		}
		for _, want := range []error{tenure.ErrNotFinalized, nil} {
			for _, c := range commands {
				if err := (<-b.submit(&Request{Commands: []fsm.Command{c}}))[0].Err; !errors.Is(err, want) {
					t.Errorf("%+v: %v, want %v", c, err, want)
				}
			}
			b.must(&Request{Commands: []fsm.Command{{Kind: fsm.Cluster, Settings: fsm.Settings{Version: 2}}}})
		}
	})
}
