package seats

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
)

// probeLag is ample for a leader to notice that a member no longer responds.
const probeLag = 3 * time.Second

// discardLineage deletes the damaged file that names the replica's cluster. The replica learns the cluster
// again from its node or from the other replicas. The caller holds the node's lock.
func (n *localNode) discardLineage(ctx context.Context, damage error) error {
	if err := n.checkDispensable(ctx, damage); err != nil {
		return err
	}
	n.log.Error("deleting a damaged file, because the cluster works without it; check the disk", "error", damage)
	return os.Remove(n.dir.path(lineageFile))
}

// replaceDamaged sets the damaged data aside and makes the replica a spare. The empty node is another
// incarnation, so it cannot repeat a vote of the old node. The caller holds the node's lock.
func (n *localNode) replaceDamaged(ctx context.Context, damage error) error {
	if err := n.checkDispensable(ctx, damage); err != nil {
		return err
	}
	aside := damagedPrefix + strings.ToLower(rand.Text()[:8])
	n.log.Error("setting damaged data aside, because the cluster works without it; check the disk, and delete the data when you no longer need it", "data", n.dir.path(aside), "error", damage)
	n.mayBeListed.Store(true)
	if err := n.dir.replace(aside, ""); err != nil {
		return errors.Join(damage, err)
	}
	return n.open(ctx)
}

// checkDispensable returns nil if the cluster works without this replica, and otherwise an error that wraps
// damage. The files may then have the only copy of some data, so an operator must decide.
func (n *localNode) checkDispensable(ctx context.Context, damage error) error {
	// The leader may still report this replica's previous process as reachable, possibly under another ID.
	sleep(ctx, probeLag)
	n.store.followBriefly(ctx)
	found := n.peers.survey(ctx, everyone)
	cluster := n.view.Lineage().ClusterID
	if !slices.ContainsFunc(found.replicas, func(s httpapi.Status) bool { return s.ClusterID == cluster && leadsWithout(s, n.id()) }) {
		return fmt.Errorf("%w; the replica sets these files aside once its cluster has a leader and a majority without it", damage)
	}
	return nil
}

// leadsWithout reports whether a node leads, and reaches a majority of its voters without the one with this ID.
func leadsWithout(s httpapi.Status, id string) bool {
	voters := votersOf(s)
	others := slices.DeleteFunc(slices.Clone(voters), func(m httpapi.Member) bool { return m.ID == id || !m.Reachable })
	return s.Role == tenure.RoleLeader && len(others) > len(voters)/2
}
