package seats

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/outcome"
	"example.com/tenure/internal/seats/view"
)

// A replica that has run without seeds is the only member of its own cluster, and every other
// replica may have such a cluster too. When it gets seeds, its cluster is therefore unconfirmed:
// the node responds with its status, but grants nothing. The directory does not record the
// cluster until a survey has confirmed it, so a restart repeats the check.

// confirmTime is ample for a running seed to adopt a cluster, and for a survey to show that.
const confirmTime = 10 * time.Second

// isLone reports whether a node is the only member of a cluster that no restore has created.
func isLone(own httpapi.Status) bool { return len(own.Members) == 1 && len(own.Predecessors) == 0 }

// clusters returns the newest clusters of the replica and of all nodes that have responded, with
// or without a leader. A node's own data counts before what its replica has heard from others.
func (s survey) clusters(own httpapi.Status, abandoned string) map[string]httpapi.Status {
	var all []httpapi.Status
	for _, other := range slices.Concat(s.fixed, s.replicas, []httpapi.Status{own}) {
		if other.ClusterID != "" || other.Seats == nil {
			other.Seats = &httpapi.Seats{Lineage: view.LineageOfNode(other)}
		}
		if other.Seats.ClusterID != abandoned {
			all = append(all, other)
		}
	}
	return newestClusters(all)
}

// isOnlySeed reports whether all seeds resolve to this replica's own address. It is not enough that a
// connection to a seed arrives here, because the seed may be a load balancer. A match in one IP version
// suffices, because a name such as localhost has an address of each.
func (s survey) isOnlySeed() bool {
	return slices.ContainsFunc(s.seeds, func(own string) bool {
		return !slices.ContainsFunc(s.seeds, func(seed string) bool {
			return strings.HasPrefix(seed, "[") == strings.HasPrefix(own, "[") && !slices.Contains(s.own, seed)
		})
	})
}

// checkLone returns nil if a survey of all seeds confirms the cluster of a replica that has run alone.
// It is a pure function.
//
// It is not enough that a seed has no cluster, because a second lone replica would get the same response. The
// seed must adopt the cluster, which it does once it finds no other. It then confirms only that cluster.
func checkLone(cfg *Config, own httpapi.Status, found survey) error {
	problem := fmt.Sprintf("%s has the cluster of a replica that ran without seeds, and grants nothing", cfg.Node.Dir)
	if clusters := found.clusters(own, cfg.Node.AbandonedRestore); len(clusters) > 1 {
		return refuse("%s, because it has found %s, of which only one may run: stop all replicas that ran alone, empty %s and the directories of the others, "+
			"start them again, and run 'tenure init'; if a cluster belongs to another environment, correct the seeds instead", problem, describeClusters(clusters), cfg.Node.Dir)
	}
	for addr, err := range found.unidentified {
		return refuse("%s while the seed %s may have another cluster, and gives no status (%s): repair or stop that server", problem, addr, outcome.Reason(err))
	}
	adopted := slices.ContainsFunc(found.replicas, func(s httpapi.Status) bool { return s.Seats.ClusterID == own.ClusterID })
	if found.blind() || !adopted && found.lookupErr != nil {
		return refuse("%s until the seeds resolve, also while no replica is ready: %v", problem, found.lookupErr)
	}
	if !adopted && !found.isOnlySeed() {
		return refuse("%s until a seed has adopted that cluster: start another seed with an empty directory and with %s among its seeds, "+
			"or make that address the only seed if no other replica has a cluster; to join another cluster instead, stop this replica and empty %s", problem, cfg.Node.Advertise, cfg.Node.Dir)
	}
	return nil
}

// confirm lets the node grant if the survey allows that. The node must have been listening before
// the survey began, so that of two replicas that start together, at least one finds the other.
func (n *localNode) confirm(ctx context.Context, found survey) {
	// After an error, the next survey tries again.
	found.own, _ = n.peers.resolve(ctx, []string{n.cfg.Node.Advertise})
	if ctx.Err() == nil && checkLone(n.cfg, n.status(), found) == nil {
		n.unconfirmed.Store(false)
		n.log.Info("no seed has another cluster, so this replica continues the one that it created without seeds")
	}
}

// checkStart refuses to start the node while another cluster with the same name runs. Replicas that have all
// run alone do start, so that each can report the others. If the other cluster has several members, a lone
// replica must not start, because new replicas would find two clusters and join neither.
func (n *localNode) checkStart(own httpapi.Status) error {
	err := n.peers.checkRival(cmp.Or(own.ClusterID, n.view.Lineage().ClusterID), own.Predecessors)
	found := n.peers.lastSurvey()
	switch {
	case err == nil || !n.unconfirmed.Load():
		return err
	case slices.ContainsFunc(found.replicas, func(s httpapi.Status) bool { return len(s.Members) > 1 }):
		return checkLone(n.cfg, own, found)
	}
	return nil
}
