//go:build upgrade

package fleet_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

var oldReplica = flag.String("old-replica", "", "testdata/oldreplica, built by .ci/checks/fleet-mixed")

// Release 5a35312 joins an on-demand fleet unchecked. That is reported, and with
// the forgotten floor stopped it loses no data.
func TestOldReplicaJoinsOnDemandFleet(t *testing.T) {
	w, addr := newWorld(t, 0), freeport.For(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	n, err := node.Open(ctx, node.Config{ID: "n1", Listen: addr, Peers: []node.Peer{{ID: "n1", Addr: addr}}, Storage: node.MemoryStorage()})
	w.must(err)
	defer n.Close()
	defer w.end()
	var v vault
	var log logBuffer
	onDemand(fleet.Demand{}, v.configure, logTo(&log), func(c *fleet.Config[*book]) { c.Cluster = n })(w)
	r := w.join("r1")
	epoch := v.store(r, "kept").Epoch()
	r.leave()
	forgetUnrelatedKey(w, n)
	r = w.join("r1")
	v.expect(r, "kept")

	old := exec.CommandContext(ctx, *oldReplica, "-addr", addr, "-epoch", fmt.Sprint(epoch))
	old.Stderr = os.Stderr
	w.must(old.Start())
	await(t, func() error {
		if !r.Status().Replicas[0].WrongMode || !strings.Contains(log.String(), "without OnDemand") {
			return errors.New("the old replica is not reported")
		}
		return nil
	})
	r.leave()
	w.must(old.Wait())
	v.expect(w.join("r1"), "kept")
}
