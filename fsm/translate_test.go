package fsm

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// A command gets the number of its own key's tenure, whichever commands precede it.
func TestTranslateRuns(t *testing.T) {
	const keys = 2*pageSize + 20
	s := New()
	applyAll(t, s, []Command{{Kind: Cluster, Settings: Settings{ClusterID: "c", LargestTTL: time.Hour}}})
	var acquires, releases []Command
	for i := range keys {
		c := Command{Kind: Acquire, Key: fmt.Sprint("k", i), Owner: "o", RequestID: "1", TTL: time.Second, OneOff: i%100 == 0}
		acquires = append(acquires, c)
		if i%50 == 0 {
			releases = append(releases, Command{Kind: Release, Key: c.Key, Owner: "o", Epoch: 1})
		}
	}
	applyAll(t, s, acquires)
	applyAll(t, s, releases)
	rapid.Check(t, func(t *rapid.T) {
		var commands []Command
		for range rapid.IntRange(1, 8).Draw(t, "runs") {
			from := rapid.IntRange(0, keys).Draw(t, "from")
			owner := rapid.SampledFrom([]string{"o", "o", "other"}).Draw(t, "owner")
			epoch := rapid.SampledFrom([]uint64{1, 1, 0, 2}).Draw(t, "epoch")
			for i := range rapid.IntRange(1, 80).Draw(t, "length") {
				commands = append(commands, Command{Kind: Renew, Key: fmt.Sprint("k", from+i), Owner: owner, Epoch: epoch})
			}
		}
		s.Translate(commands)
		for i, c := range commands {
			var want Number
			if l := s.Lookup(c.Key); l.Record.Held && l.Record.Owner == c.Owner && l.Record.Epoch == c.Epoch {
				want = l.Number
			}
			if c.Number != want {
				t.Fatalf("command %d, for %s, has number %v, want %v", i, c.Key, c.Number, want)
			}
		}
	})
}
