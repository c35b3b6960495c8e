// Package pace derives a node's timeouts from measured disk and network delays. It reads no
// clock and does no I/O. node/internal/consensus/README.md explains the rules.
package pace

import (
	"cmp"
	"slices"
	"time"
)

// MaxStretch is the longest adapted election timeout, as a multiple of the configured one.
const MaxStretch = 10

// The limits of the configured election timeout.
const (
	MinConfigured = 50 * time.Millisecond
	MaxConfigured = time.Minute
)

// Longest returns the cap of the adapted election timeout.
func Longest(configured time.Duration) time.Duration { return MaxStretch * configured }

// CallTimeout is how long a call of Raft may take, to connect included. A follower
// answers once its disk has synced, and while it doesn't its heartbeats wait behind that.
func CallTimeout(configured time.Duration) time.Duration { return max(2*configured, time.Second) }

// A Window holds the latest measurements of one delay. The zero value is empty.
type Window [5]time.Duration

// Add replaces the oldest measurement.
func (w *Window) Add(d time.Duration) {
	copy(w[1:], w[:])
	w[0] = d
}

// Estimate returns the second longest measurement, so that a single pause has no effect.
func (w *Window) Estimate() time.Duration {
	sorted := *w
	slices.Sort(sorted[:])
	return sorted[len(sorted)-2]
}

// A Delay describes how slow one node is.
type Delay struct {
	Node      string
	Sync      time.Duration // of its disk
	RoundTrip time.Duration // from the measuring node
}

// Election returns the time to allow for an election at these delays. The candidate and then
// the voter sync twice each, and two more syncs are the margin. A request on a new connection
// takes four round trips, including TLS and the hello.
func (d Delay) Election() time.Duration { return 6*d.Sync + 4*d.RoundTrip }

// Conditions are what a node knows about its cluster's speed.
type Conditions struct {
	Configured time.Duration // the configured election timeout
	Own        Delay
	Voters     []Delay // of the voters that respond, including this node if it is one
	Quorum     int
	// FailedTerms counts the terms in a row that ended without a commit.
	FailedTerms uint64
}

// Timeouts are a node's current timeouts. None is shorter than it is with fast disks and links.
type Timeouts struct {
	Contact  time.Duration // how long a follower waits for its leader
	Election time.Duration // how long a candidate or a leader waits for a majority
	Stall    time.Duration // how long a disk call may take before the node goes silent

	Slowest Delay         // the node that determines Election
	Wanted  time.Duration // Election without its cap
}

// Timeouts returns the timeouts for the conditions.
func (c Conditions) Timeouts() Timeouts {
	limit := func(d time.Duration) time.Duration { return min(max(d, c.Configured), Longest(c.Configured)) }
	// An election follows the loss of a voter, which may be the fastest one.
	slowest := c.ranked(c.Quorum+1, Delay.Election)
	if c.Own.Election() > slowest.Election() {
		slowest = c.Own
	}
	// A slow minority gets no extra time, so that a faster node replaces a slow leader.
	usualSync := c.ranked(c.Quorum, func(d Delay) time.Duration { return d.Sync }).Sync
	backoff := c.Configured << min(c.FailedTerms, 5)
	wanted := max(slowest.Election(), backoff)
	return Timeouts{
		// After the leader's exit, the first candidate syncs twice before it asks for votes.
		Contact:  limit(3*usualSync + 2*slowest.RoundTrip),
		Election: limit(wanted),
		Stall:    2 * limit(max(3*usualSync, backoff)),
		Slowest:  slowest,
		Wanted:   wanted,
	}
}

// ranked returns the nth fastest voter, or the slowest if fewer respond.
func (c Conditions) ranked(n int, by func(Delay) time.Duration) Delay {
	if len(c.Voters) == 0 {
		return c.Own
	}
	sorted := slices.SortedFunc(slices.Values(c.Voters), func(a, b Delay) int { return cmp.Compare(by(a), by(b)) })
	return sorted[min(n, len(sorted))-1]
}
