package seats

import (
	"context"
	"maps"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/seats/view"
)

// An introductionLoop introduces the replica while its cluster cannot be found through any seed. One seed that
// knows the cluster suffices, because the other seeds ask it. The loop sends no introduction otherwise,
// because a seed's address may have passed to a new replica of another environment.
type introductionLoop struct {
	cfg   *Config
	view  *view.View
	peers *surveyor
	local *localNode
	conn  *connection

	asked time.Time
	guide string // The cluster was last found through this seed, unless it is "".
}

func (l *introductionLoop) step(ctx context.Context) {
	_, connected := l.conn.seats()
	// The callers are no longer needed: this replica's own status now names the cluster, which prevents the
	// creation of a second one.
	if connected {
		l.peers.callers.clear()
	}
	if time.Since(l.asked) < searchInterval-tick/2 {
		return
	}
	l.asked = time.Now()
	known := l.view.Snapshot()
	isSeed := slices.Contains(l.peers.lastSurvey().seeds, l.cfg.Node.Advertise)
	switch {
	case l.local.unconfirmed.Load(): // The seeds must not adopt a leftover cluster in place of the fleet's.
	case known.Operating && !connected && !l.peers.hasRecord():
		// Repeat the introduction, because an init or a recovery can take longer than callerMemory.
		l.peers.call(ctx, l.peers.seedAddrs(ctx), true)
	case known.ClusterID == "" || isSeed || connected && l.followsAnother():
	default:
		l.introduceIfHidden(ctx)
	}
}

// introduceIfHidden introduces the replica unless a seed knows its cluster. It first asks the seed that knew
// the cluster last time, so a working cluster needs only one request.
func (l *introductionLoop) introduceIfHidden(ctx context.Context) {
	if l.guide != "" {
		l.findGuide(ctx, []string{l.guide})
	}
	if l.guide == "" {
		ignorant := l.findGuide(ctx, randomSample(l.peers.seedAddrs(ctx), searchSample))
		l.peers.call(ctx, ignorant, true)
	}
}

// followsAnother reports whether a connected replica can leave the introductions to its leader.
func (l *introductionLoop) followsAnother() bool {
	return l.local.state() == outside || l.local.node().Status().Role == tenure.RoleFollower
}

// findGuide sets guide to a seed through which the cluster can be found. If there is none, it returns the
// seeds that have responded.
func (l *introductionLoop) findGuide(ctx context.Context, seeds []string) (ignorant []string) {
	responded := l.peers.call(ctx, seeds, false)
	for addr, s := range responded {
		if s.Addr == l.cfg.Node.Advertise || hasLeader(s) && s.Seats.ClusterID == l.view.Lineage().ClusterID {
			l.guide = addr
			return nil
		}
	}
	l.guide = ""
	return slices.Collect(maps.Keys(responded))
}
