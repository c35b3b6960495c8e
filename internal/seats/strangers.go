package seats

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"example.com/tenure/internal/httpapi"
)

// separateEnvironments is the advice for two clusters with one name. A replica cannot know which of
// them is its environment's, so it never advises deleting data.
const separateEnvironments = "if one belongs to another environment, keep all data directories, check the seeds and the store, and give each environment its own name or CA; " +
	"if both addresses are this environment's, stop the replicas that are in the wrong cluster"

// newestClusters returns the clusters that the replicas know and that no known cluster has replaced.
// It maps each cluster's ID to the last of the replicas that knows the cluster.
func newestClusters(replicas []httpapi.Status) map[string]httpapi.Status {
	newest := make(map[string]httpapi.Status)
	for _, s := range replicas {
		superseded := slices.ContainsFunc(replicas, func(other httpapi.Status) bool { return slices.Contains(other.Seats.Predecessors, s.Seats.ClusterID) })
		if knowsCluster(s) && !superseded {
			newest[s.Seats.ClusterID] = s
		}
	}
	return newest
}

// describeClusters names each cluster of [newestClusters], and where it was found.
func describeClusters(clusters map[string]httpapi.Status) string {
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(clusters)) {
		parts = append(parts, fmt.Sprintf("cluster %s at %s", id, clusters[id].Addr))
	}
	return strings.Join(parts, " and ")
}

// related reports whether two clusters are the same, or share a part of their past.
func related(a, b httpapi.Lineage) bool {
	past := append([]string{a.ClusterID}, a.Predecessors...)
	return slices.Contains(past, b.ClusterID) || slices.ContainsFunc(b.Predecessors, func(id string) bool { return slices.Contains(past, id) })
}

// isStranger reports whether a recovery of the stated cluster may assume that s belongs to another
// environment. An unrelated cluster could also be a second cluster of this environment. Only two things rule
// that out: the operator names the lost cluster, or a different store records the unrelated cluster.
func (m mandate) isStranger(s httpapi.Status, stated string, replicas []httpapi.Status) bool {
	unrelated := slices.ContainsFunc(replicas, func(lost httpapi.Status) bool {
		return knowsCluster(lost) && lost.Seats.ClusterID == stated && !related(lost.Seats.Lineage, s.Seats.Lineage)
	})
	return knowsCluster(s) && unrelated && s.Seats.ClusterID != m.recorded && (isRecorded(s) || !m.automatic())
}

// checkLeaders refuses a recovery while a cluster has a leader, unless that cluster belongs to another
// environment. It also refuses if this replica itself belongs to that other cluster.
func (m mandate) checkLeaders(stated string, replicas []httpapi.Status) error {
	i := slices.IndexFunc(replicas, func(s httpapi.Status) bool {
		if m.isStranger(s, stated, replicas) {
			return m.self != "" && s.Incarnation == m.self
		}
		return hasLeader(s)
	})
	if i < 0 {
		return nil
	}
	if clusters := newestClusters(replicas); len(clusters) > 1 {
		return refuse("found %s, so nothing was changed: if this environment's cluster is lost, and the other belongs to another environment, "+
			"run the command on a replica of the lost one, with its ID in --old-cluster", describeClusters(clusters))
	}
	return refuse("replica %s has heard from a leader of cluster %s in the last %v, so nothing was changed", replicas[i].ID, replicas[i].Seats.ClusterID, staleAfter)
}

// candidates returns the clusters in a survey that a replica without a cluster could join. If any surveyed
// replica's cluster is recorded in that replica's store, the cluster in this replica's store counts too.
func (p *surveyor) candidates(found survey) map[string]httpapi.Status {
	replicas := slices.Concat(found.replicas, found.late)
	if slices.ContainsFunc(replicas, isRecorded) {
		replicas = append(replicas, p.store.watched().record.asReplica())
	}
	// The advice needs a seed's address. A seed responds before the voters that it names, and newestClusters
	// keeps the last replica.
	slices.Reverse(replicas)
	return newestClusters(slices.DeleteFunc(replicas, func(s httpapi.Status) bool {
		return s.Seats.ClusterID == p.cfg.Node.AbandonedRestore
	}))
}

// isRecorded reports whether a replica's own store names its cluster.
func isRecorded(s httpapi.Status) bool {
	return knowsCluster(s) && s.Seats.Recorded == s.Seats.ClusterID
}

// chooseFirst gives a replica its first cluster if a whole survey has found only one. A single response is not
// enough, because a seed can list an address that now belongs to another environment.
func (p *surveyor) chooseFirst(found survey) {
	if watch := p.store.watched(); p.cfg.recorded() && watch.ended.IsZero() && watch.failure == nil {
		return // the first read of the record is still running
	}
	clusters := p.candidates(found)
	for _, s := range found.replicas {
		if _, ok := clusters[s.Seats.ClusterID]; ok && len(clusters) == 1 {
			p.view.Learn(s)
		}
	}
}
