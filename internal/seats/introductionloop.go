package seats

import (
	"context"
	"maps"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/seats/view"
)

// An introductionLoop introduces the replica while no seed leads to its cluster. One such seed
// suffices, because the others ask it. The loop introduces nothing otherwise, because a seed's
// address may have passed to a new replica of another environment.
type introductionLoop struct {
	cfg   *Config
	view  *view.View
	peers *surveyor
	local *localNode
	conn  *connection

	asked time.Time
	guide string // the seed that last led to the cluster, or ""
}

func (l *introductionLoop) step(ctx context.Context) {
	_, connected := l.conn.seats()
	if connected { // This replica's own status now leads to the cluster, and prevents another.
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
	case known.Operating && !connected && !l.cfg.recorded(): // A command can outlast callerMemory.
		l.peers.call(ctx, l.peers.seedAddrs(ctx), true)
	case known.ClusterID == "" || isSeed || connected && l.followsAnother():
	default:
		l.introduceIfHidden(ctx)
	}
}

// introduceIfHidden costs a working cluster only one request.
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

// findGuide looks for a seed that leads to the cluster. If there is none, it returns the seeds that
// have responded.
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
