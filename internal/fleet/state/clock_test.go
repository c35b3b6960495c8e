package state

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"example.com/tenure"
)

func TestClockRefuge(t *testing.T) {
	// A replica is HOST:VERDICT. The question is whether the first one's tenants move.
	for replicas, want := range map[string]bool{
		"x:wrong x:wrong y:right":                 true,
		"x:right x:wrong y:right":                 true, // it has not published its verdict yet
		"x:wrong z:wrong y:right y:right":         false,
		"x:wrong x:right":                         true,
		"x:wrong x:wrong x:right":                 false,
		"x:wrong y:right:full":                    false,
		"x:wrong y:right:full z:right":            true,
		"x:wrong y:right :":                       false, // 0.6.0 has neither parameter
		"x:wrong x:wrong x:wrong y:right z:right": true,
	} {
		table := NewTable("f")
		for i, replica := range strings.Fields(replicas) {
			owner, fields := fmt.Sprintf("r%d/a", i), strings.Split(replica, ":")
			key := table.Member(owner, Member{}, url.Values{AttrClockHost: {fields[0]}, AttrClock: {fields[1]}})
			table.Put(tenure.Record{Key: key, Owner: owner, Epoch: 1, Held: true}, time.Time{})
			table.Peer(owner).Full = len(fields) > 2
		}
		if got := table.HasClockRefuge("r0/a"); got != want {
			t.Errorf("with %s, the tenants move: %t, want %t", replicas, got, want)
		}
	}
}
