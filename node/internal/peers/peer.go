// Package peers holds what a node knows about the other nodes. It starts no goroutine, and
// decides nothing.
package peers

import (
	"time"

	"example.com/tenure/internal/exposition"
	"example.com/tenure/node/internal/logging"
	"example.com/tenure/node/internal/pace"
)

const (
	// ProbeInterval is how often a node probes the other members.
	ProbeInterval = time.Second
	// ResponseGap is how long a response shows that a peer is up. It covers the pause
	// between two probes.
	ResponseGap = 3 * ProbeInterval
	// LostAfter is how long no voter may have heard of a member before it can be
	// taken for lost.
	LostAfter = 5 * time.Second
)

// A Peer is what a node knows about one other node. The zero value is an unknown node.
type Peer struct {
	// HeardAt is when the peer last identified itself, and Addr is the address that it advertised.
	HeardAt time.Time
	Addr    string

	// FollowedAt is when the peer last responded to a request of this node as its leader.
	FollowedAt time.Time
	// Replication is the zero value while the peer has taken all that this node sent it as its leader.
	Replication Replication

	Probes
	// FindsSlow has the IDs of the voters that the peer has last reported as slow.
	FindsSlow []string

	oneWay oneWay
	delays delays
}

// Probes are the results of probing a member. They belong to its node ID, so they outlast
// the replacement of its data directory.
type Probes struct {
	Reachable bool   // it responded to the latest probe
	Version   string // empty unless it is reachable
	Behind    uint64 // entries that were committed and that it had not applied
	Failures  uint64
	Undialled int // consecutive probes that got no connection while the peer led
	Lag       Lag

	// Outage is what the log has said about the peer. Only the running probe may use it.
	Outage     *logging.Outage
	roundTrips *exposition.Histogram
}

// A Replication describes the attempts to send a follower entries or a snapshot that it has not
// taken yet.
type Replication struct {
	Term     uint64    // of that leadership
	Since    time.Time // when the first attempt began, or the follower last had an excuse
	Sending  bool      // an attempt is in progress
	Err      error     // of the latest attempt that failed
	Received int64     // bytes of the current attempt, as last reported by the follower
	Aborted  bool      // the leader has aborted one attempt
	broken   int       // attempts that failed after a part had arrived
}

// A oneWay is a period in which a peer responded to this node and sent nothing itself.
type oneWay struct{ first, last time.Time }

func (o *oneWay) extend(now time.Time) {
	if now.Sub(o.last) > ResponseGap {
		o.first = now
	}
	o.last = now
}

// delays are the measurements of a peer that responded in the latest round of probes.
type delays struct {
	known      bool
	sync       time.Duration
	roundTrips pace.Window
}

// FailsProbes reports whether the peer did not respond to the latest probe.
func (p Probes) FailsProbes() bool { return !p.Reachable && p.Failures > 0 }

// Unprobed reports whether no probe of the peer has ended yet.
func (p Probes) Unprobed() bool { return !p.Reachable && p.Failures == 0 }

// BlockedFor returns how long a peer that is up has not reached this node.
func (p Peer) BlockedFor() time.Duration {
	if time.Since(p.oneWay.last) > ResponseGap {
		return 0
	}
	return p.oneWay.last.Sub(p.oneWay.first)
}

// Delay returns the delays of the peer's disk and link, if it responds.
func (p Peer) Delay() (delay pace.Delay, responds bool) {
	return pace.Delay{Sync: p.delays.sync, RoundTrip: p.delays.roundTrips.Estimate()}, p.delays.known
}
