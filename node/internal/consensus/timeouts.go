package consensus

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/lifetime"
	"example.com/tenure/node/internal/pace"
)

// A pacer adapts the timeouts to the measured delays. It is safe for concurrent use.
type pacer struct {
	raft    *Raft
	current atomic.Pointer[pace.Timeouts] // nil until Raft runs
	// goodTerm is the latest term that is not counted as failed.
	goodTerm atomic.Uint64
	reload   sync.Mutex // held while Raft's settings are changed
}

// requestTimeout returns how long a Raft request to a peer may take. It also covers a peer
// that is too slow to matter in elections, which must still be able to catch up.
func (p *pacer) requestTimeout(peer raft.ServerID) time.Duration {
	delay, _ := p.raft.peers.Get(peer).Delay()
	election := min(max(delay.Election(), p.raft.Timeouts().Election), pace.Longest(p.raft.cfg.ElectionTimeout))
	return max(2*election, pace.CallTimeout(p.raft.cfg.ElectionTimeout))
}

// excuses reports whether a leader still counts a follower that has not responded for the given
// time. Raft itself then waits for one more configured timeout. While the leader's own write is
// slow, the follower probably waits for its disk too, even if no measurement shows that yet.
func (p *pacer) excuses(silence time.Duration) bool {
	return silence < p.raft.Timeouts().Election-p.raft.cfg.ElectionTimeout || p.raft.guard.WritingFor() > p.raft.cfg.ElectionTimeout/4
}

// adaptTimeouts keeps the timeouts in line with the conditions until the node stops.
func (p *pacer) adaptTimeouts(r *raft.Raft) {
	changes := make(chan raft.Observation, 1)
	observer := raft.NewObserver(changes, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.RaftState)
		return ok
	})
	r.RegisterObserver(observer)
	defer r.DeregisterObserver(observer)
	second := time.NewTimer(lifetime.OnGrid(time.Second - lifetime.Grid))
	defer second.Stop()
	var logged slowness
	for {
		t := p.conditions(r).Timeouts()
		p.applyTimeouts(r, t)
		select {
		case <-changes:
		case <-second.C:
			second.Reset(min(lifetime.OnGrid(time.Second), time.Second))
			logged = p.logSlowness(t, logged)
			p.showPresence(r)
		case <-p.raft.life.Context().Done():
			return
		}
	}
}

func (p *pacer) conditions(r *raft.Raft) pace.Conditions {
	c := pace.Conditions{
		Configured: p.raft.cfg.ElectionTimeout,
		Own:        pace.Delay{Node: p.raft.cfg.ID, Sync: p.raft.guard.SyncTime()},
		Quorum:     p.raft.Voters()/2 + 1,
	}
	for _, s := range p.raft.Latest().Servers {
		delay, responds := p.raft.peers.Get(s.ID).Delay()
		delay.Node, _ = identity.SplitServerID(s.ID)
		switch {
		case s.Suffrage != raft.Voter:
		case s.ID == p.raft.self.Get().ServerID():
			c.Voters = append(c.Voters, c.Own)
		case responds:
			c.Voters = append(c.Voters, delay)
		}
	}
	term := r.CurrentTerm()
	if len(c.Voters) < c.Quorum || p.goodTerm.Load() == 0 {
		p.goodTerm.Store(term) // Do not count these terms as failed: longer timeouts cannot help without a majority.
	}
	if good := p.goodTerm.Load(); term > good {
		c.FailedTerms = term - good - 1
	}
	return c
}

func (p *pacer) applyTimeouts(r *raft.Raft, t pace.Timeouts) {
	p.current.Store(&t)
	p.raft.guard.SetStallAfter(t.Stall)
	p.reloadRaft(r, func(c *raft.ReloadableConfig) {
		setTimeouts(c, r.State(), t, p.raft.cfg.ElectionTimeout)
	})
}

// setTimeouts puts the timeouts for a node in the given state into Raft's settings.
func setTimeouts(c *raft.ReloadableConfig, state raft.RaftState, t pace.Timeouts, configured time.Duration) {
	c.ElectionTimeout = max(t.Election, t.Contact)
	switch {
	case state == raft.Leader:
		c.HeartbeatTimeout = configured // On a leader, this value determines the interval of heartbeats.
	case state == raft.Candidate && c.HeartbeatTimeout <= c.ElectionTimeout:
		// Any drop of this value would restart the candidate's timer, and delay its next attempt.
		c.HeartbeatTimeout = max(c.HeartbeatTimeout, t.Contact)
	default:
		c.HeartbeatTimeout = t.Contact
	}
}

// reloadRaft changes some of Raft's settings and keeps the others.
func (p *pacer) reloadRaft(r *raft.Raft, change func(*raft.ReloadableConfig)) {
	p.reload.Lock()
	defer p.reload.Unlock()
	settings := r.ReloadableConfig()
	change(&settings)
	if err := r.ReloadConfig(settings); err != nil {
		p.raft.log.Error("cannot update Raft's settings", "settings", settings, "error", err)
	}
}

// showPresence contacts the members that this voter has no contact with, unless its leader
// does so. Members that have lost their data wait only for the configured timeouts before they
// bootstrap a second cluster, and Raft's next attempt may come later than that.
func (p *pacer) showPresence(r *raft.Raft) {
	leader, _ := p.raft.Leader()
	follows := leader != "" && leader != p.raft.cfg.ID && time.Since(r.LastContact()) < p.raft.cfg.ElectionTimeout
	members := p.raft.Latest()
	self, _ := identity.Find(members, p.raft.cfg.ID)
	if follows || self.ID != p.raft.self.Get().ServerID() || self.Suffrage != raft.Voter {
		return
	}
	for _, s := range members.Servers {
		if s.ID != self.ID && time.Since(p.raft.transport.Current(s.ID)) > p.raft.cfg.ElectionTimeout {
			p.raft.life.Go(func() { p.raft.transport.Greet(s.ID) })
		}
	}
}

// slowness is the state of the timeouts that the node has last logged.
type slowness int

const (
	notSlow slowness = iota
	adapted
	tooSlow
)

// logSlowness logs a message if the cluster has become slower than the state logged, or has
// recovered. It returns the state for the next call.
func (p *pacer) logSlowness(t pace.Timeouts, logged slowness) slowness {
	configured := p.raft.cfg.ElectionTimeout
	fields := []any{
		"slowest_node", t.Slowest.Node, "disk_sync", t.Slowest.Sync.Round(time.Millisecond),
		"round_trip", t.Slowest.RoundTrip.Round(time.Millisecond), "election_timeout", t.Election.Round(time.Millisecond),
	}
	if t.Slowest.RoundTrip > t.Slowest.Sync { // either end may be at fault
		fields[0], fields[1] = "slowest_link", p.raft.cfg.ID+"<->"+t.Slowest.Node
	}
	if t.Slowest.Node == p.raft.cfg.ID {
		fields = append(fields, "disk", p.raft.guard.ForNode().Name)
	}
	leader, _ := p.raft.Leader()
	needed := t.Slowest.Election()
	if leader == "" && t.Wanted > t.Election {
		needed = t.Wanted // failed terms show a delay that the measurements miss
	}
	switch {
	case logged < tooSlow && needed > pace.Longest(p.raft.cfg.ElectionTimeout):
		recommended := min((needed / 2).Round(pace.MinConfigured), pace.MaxConfigured)
		p.raft.cfg.SlowLog.Warn("the disk or the network is too slow for the election timeout; raise --election-timeout on all nodes",
			append(fields, "recommended", recommended)...)
		return tooSlow
	case logged < adapted && needed > configured*5/4:
		p.raft.cfg.SlowLog.Warn("the disk or the network is slow; extended the election timeout", fields...)
		return adapted
	case logged > notSlow && t.Election == configured && needed < configured/2:
		p.raft.log.Info("the election timeout is back at its configured value")
		return notSlow
	}
	return logged
}
