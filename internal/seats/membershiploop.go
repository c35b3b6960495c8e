package seats

import (
	"cmp"
	"context"
	"errors"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/seats/view"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

// changeTimeout limits one attempt. A join that takes longer continues where it stopped.
const changeTimeout = 10 * time.Second

// A membershipLoop makes the membership of the replica's node follow its seat.
type membershipLoop struct {
	cfg   *Config
	log   *logqueue.Logger
	life  *lifetime
	view  *view.View
	peers *surveyor
	local *localNode
	conn  *connection

	last        seatTable
	changed     time.Time
	unreachable map[string]time.Time // Each of these members has been unreachable since the given time.
	complained  time.Time
}

func (l *membershipLoop) step(ctx context.Context) {
	if l.life.err() != nil || l.local.lock(ctx) != nil {
		return
	}
	defer l.local.unlock()
	if err := l.reconcile(ctx); err != nil && ctx.Err() == nil {
		l.life.fail(err)
	}
}

// reconcile makes at most one membership change. It first decides from the local state, which needs no
// request, and decides again from the leader's state before it acts. An error means that the node has failed.
func (l *membershipLoop) reconcile(ctx context.Context) error {
	n := l.local.node()
	own := n.Status()
	if err := cmp.Or(n.Err(), l.local.checkSuperseded(own.ClusterID)); err != nil {
		return l.local.reopen(ctx, err)
	}
	if err := l.local.avoidTwin(ctx, l.peers.lastSurvey()); err != nil || l.local.node() != n {
		return err
	}
	l.view.Learn(httpapi.StatusOf(own))
	l.local.saveLineage()
	r, connected := l.observe(own)
	planned, _ := r.next()
	if planned == retire && !l.life.closing.Load() { // the node votes until the replica has released its leases
		return nil
	}
	doubtful := r.joined && own.WaitsFor != "" || !r.joined && l.local.mayBeListed.Load()
	if !connected || planned == none && !doubtful {
		return nil
	}
	attempt, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	confirmed, err := l.conn.confirm(attempt)
	if err != nil || r.joined && confirmed.cluster != own.ClusterID { // only its own cluster can confirm a node's removal
		return nil
	}
	r.members = confirmed.members
	r.table = confirmed.table
	r.seated = r.seated && (r.joined || r.table.seats(r.id))
	_, listed := r.self()
	planned, id := r.next()
	l.local.mayBeListed.Store(listed || planned == join)
	switch planned {
	case discard:
		return l.local.reopen(ctx, node.ErrRemoved)
	case retire:
		return l.retire(attempt, r)
	case join, promote:
		request := wire.Join{ID: id, Incarnation: own.Incarnation, Addr: own.Addr, Nonvoter: planned == join}
		err = confirmed.conn.Ask(attempt, wire.OpJoin, 0, &request, nil)
	case remove:
		l.log.Info("removing a member without a seat", "node", id)
		err = confirmed.conn.Ask(attempt, wire.OpRemove, 0, id, nil)
		if err == nil && id == own.ID {
			return l.local.reopen(ctx, node.ErrRemoved)
		}
	}
	l.report(err)
	return nil
}

// retire stops the node, without removing it, if all other voters respond. It closes the node immediately,
// because the next voter to stop assumes that the voters which respond will keep running.
func (l *membershipLoop) retire(ctx context.Context, r roster) error {
	for _, other := range r.members {
		if other.ID == r.id || !other.Voter {
			continue
		}
		s, err := l.peers.learnFrom(ctx, other.Addr, &visit{timeout: statusTimeout})
		if err != nil || s.Incarnation != other.Incarnation {
			return nil
		}
	}
	if b, _ := l.conn.seats(); !l.life.closing.Load() || b.taken() != r.table.taken() {
		return nil
	}
	l.log.Info("no spare can take this vote, so the node remains a member until this replica returns or another replaces it", "dir", string(l.local.dir))
	return errors.Join(node.ErrClosed, l.local.close())
}

// report logs a failed change, but only if the seats have not changed recently. Concurrent changes often make
// each other fail, which needs no warning.
func (l *membershipLoop) report(err error) {
	if err != nil && time.Since(l.changed) > lostAfter && time.Since(l.complained) > reminderInterval {
		l.complained = time.Now()
		l.log.Warn("cannot change the voters; retrying", "error", err)
	}
}

// observe returns the roster as this replica knows it, and publishes the node's state.
func (l *membershipLoop) observe(own tenure.Status) (r roster, connected bool) {
	r = roster{members: own.Members, id: own.ID, incarnation: own.Incarnation, joined: own.ClusterID != "", leaving: l.life.leavingFor()}
	r.seated = l.conn.seated.Load() && r.leaving == 0
	r.table, connected = l.conn.seats()
	r.want = max(l.cfg.Count, r.table.taken())
	if r.table != l.last || !connected {
		l.last = r.table
		l.changed = time.Now()
	}
	r.steady = time.Since(l.changed)

	since := make(map[string]time.Time)
	r.silence = make(map[string]time.Duration)
	for _, other := range own.Members {
		if !reachable(other) {
			since[other.ID] = cmp.Or(l.unreachable[other.ID], time.Now())
			r.silence[other.ID] = time.Since(since[other.ID])
		}
	}
	l.unreachable = since

	now := working
	switch self, _ := r.self(); {
	case !r.joined:
		now = outside
	case !self.Voter && !r.inReserve():
		now = catchingUp
	case own.WaitsFor != "":
		now = stalled
	}
	l.local.setState(now)
	return r, connected
}
