package consensus

import (
	"sync"
	"time"
)

const (
	// serviceBeat is how often a leader records that it works.
	serviceBeat = 250 * time.Millisecond
	// noOutage is longer than any head start.
	noOutage = time.Hour
)

// outageAfter returns how long the cluster must have been unable to commit for holders
// to get a head start. An ordinary failover is shorter.
func outageAfter(electionTimeout time.Duration) time.Duration {
	return max(3*time.Second, 5*electionTimeout)
}

// serviceTime measures how long the cluster has had a working leader since its last
// outage, as far as this node saw. It does not look at commits, because an idle cluster has
// none. It uses real time, because a jump of Config.Clock interrupts no service. It is safe
// for concurrent use.
type serviceTime struct {
	outageAfter time.Duration

	mu     sync.Mutex
	last   time.Time // when a leader last worked; zero if this node has seen none
	served time.Duration
}

// note records that a leader works now, and returns the time served since the last outage.
// A gap counts as at most serviceBeat, so leaders that fail in quick succession do not use up a
// head start.
func (s *serviceTime) note() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	switch gap := now.Sub(s.last); {
	case s.last.IsZero():
		s.served = noOutage
	case gap >= s.outageAfter:
		s.served = 0
	default:
		s.served += min(gap, serviceBeat)
	}
	s.last = now
	return s.served
}

// assumeOutage records an outage if this node is elected before it has seen any leader. Such a node
// cannot know how long the cluster has been without a leader.
func (s *serviceTime) assumeOutage() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last.IsZero() {
		s.last = time.Now().Add(-s.outageAfter)
	}
}
