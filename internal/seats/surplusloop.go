package seats

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/outcome"
)

// surplusInterval is the pause after a check that has failed.
const surplusInterval = 500 * time.Millisecond

// A surplusLoop checks whether a new spare may report that it is ready without a vote. A rollout stops a voter
// as soon as the spare is ready, so every seat must have a voter, and the leader must be able to admit this
// spare.
type surplusLoop struct {
	cfg   *Config
	local *localNode
	conn  *connection

	checked time.Time
	leader  string // the incarnation of the leader that has connected to this replica
	passed  atomic.Bool
	failure atomic.Pointer[error]
}

func (l *surplusLoop) step(ctx context.Context) {
	if l.passed.Load() || !l.conn.reached.Load() || time.Since(l.checked) < surplusInterval {
		return
	}
	if b, _ := l.conn.seats(); b.taken() < l.cfg.Count && !l.conn.seated.Load() {
		// The check cannot pass while a seat is vacant, and many replicas may be waiting, so send no request.
		return
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	err := l.check(ctx)
	l.checked = time.Now()
	l.failure.Store(&err)
	l.passed.Store(err == nil)
}

func (l *surplusLoop) check(ctx context.Context) error {
	if l.local.state() == working {
		return nil
	}
	confirmed, err := l.conn.confirm(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(confirmed.members, func(m tenure.Member) bool { return m.Leader })
	if i < 0 {
		return errors.New("the cluster has no leader")
	}
	if leader := confirmed.members[i]; leader.Incarnation != l.leader {
		if err := l.conn.askToReach(ctx, leader.Addr); err != nil {
			return fmt.Errorf("the leader %s at %s cannot connect to this replica, and so cannot give it a vote (%s): if other replicas can, restart the leader", leader.ID, leader.Addr, outcome.Reason(err))
		}
		l.leader = leader.Incarnation
	}
	voting := confirmed.table.count(func(s seat) bool {
		return slices.ContainsFunc(confirmed.members, func(m tenure.Member) bool { return m.ID == s.id && m.Voter && reachable(m) })
	})
	if voting < l.cfg.Count {
		return fmt.Errorf("only %d of %d seats have a voter", voting, l.cfg.Count)
	}
	return nil
}

// remark says why the last check has failed, or returns "". Other goroutines may call it.
func (l *surplusLoop) remark() string {
	if err := l.failure.Load(); err != nil && *err != nil {
		return ": " + (*err).Error()
	}
	return ""
}
