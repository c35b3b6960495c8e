package seats

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/outcome"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/seats/view"
)

const (
	// searchSample is how many seeds a spare asks per searchInterval, so that a large fleet
	// without a leader does not overload itself.
	searchSample   = 8
	searchInterval = time.Second
	// A leader asks patrolSample seeds per patrolInterval whether a recovery has superseded it.
	patrolSample   = searchSample
	patrolInterval = 5 * time.Second
	// refreshInterval is how often a spare reads the highest epoch.
	refreshInterval = 30 * time.Second

	// complainAfter is how long a replica is without a cluster before it logs what to do.
	complainAfter    = 10 * time.Second
	reminderInterval = time.Minute
)

// A discoveryLoop asks other replicas for the information that the watch on the seats does not provide.
type discoveryLoop struct {
	cfg     *Config
	log     *logqueue.Logger
	life    *lifetime
	view    *view.View
	peers   *surveyor
	local   *localNode
	conn    *connection
	advisor *advisor

	asked      time.Time
	complainAt time.Time
}

func (l *discoveryLoop) step(ctx context.Context) {
	b, connected := l.conn.seats()
	l.complain(connected)
	if connected && !l.conn.reached.Load() {
		l.checkReach(ctx)
	}
	elapsed := time.Since(l.asked)
	if elapsed < searchInterval {
		return
	}
	known := l.view.Snapshot()
	changing := !slices.Equal(known.Members, known.Seated)
	voters := known.Voters()
	spare := l.local.state() == outside || l.life.err() != nil
	switch {
	case l.local.unconfirmed.Load():
		l.local.confirm(ctx, l.peers.survey(ctx, everyone))
	case !connected && !spare:
		l.peers.survey(ctx, everyone)
	case !connected || len(voters) == 0 || spare && b.hasNamesake(l.local.id(), l.cfg.Node.Advertise):
		l.peers.survey(ctx, searchSample)
	case spare && (changing || elapsed >= refreshInterval):
		// After an error, a later step asks a random voter again.
		_, _ = l.peers.learnFrom(ctx, voters[rand.IntN(len(voters))], &visit{timeout: statusTimeout})
	case !spare && elapsed >= patrolInterval:
		if l.local.node().Status().Role == tenure.RoleLeader {
			found := l.peers.survey(ctx, patrolSample)
			l.local.yieldIfOutdated(ctx, found)
		}
	default:
		return
	}
	l.asked = time.Now()
}

// checkReach asks a voter to connect to this replica. Until that works, the replica cannot become a voter, so
// a rollout must not replace a voter with it.
func (l *discoveryLoop) checkReach(ctx context.Context) {
	if l.local.state() != outside {
		l.conn.reached.Store(true)
		return
	}
	attempt, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	voters := route.PoolOf(l.conn.client).Addrs()
	if err := l.conn.askToReach(attempt, voters[rand.IntN(len(voters))]); err != nil {
		l.conn.setLastErr(err)
		return
	}
	l.conn.reached.Store(true)
}

func (l *discoveryLoop) complain(connected bool) {
	rival := l.advisor.rival()
	tooLong := l.advisor.checkTTL()
	switch {
	case connected && l.conn.reached.Load() && rival == "" && tooLong == nil || l.complainAt.IsZero():
		l.complainAt = time.Now().Add(complainAfter)
		return
	case time.Now().Before(l.complainAt):
		return
	case !connected:
		l.log.Warn("this replica has no cluster with a leader", "advice", l.advisor.noLeader())
	case rival != "":
		l.log.Error("two clusters have the same name", "advice", rival)
	case tooLong != nil:
		l.log.Error("the cluster refuses this replica's TTL", "advice", outcome.Reason(tooLong))
	default:
		l.log.Warn("this replica cannot become a voter", "advice", outcome.Reason(l.conn.errUnreached()))
	}
	l.complainAt = time.Now().Add(reminderInterval)
}
