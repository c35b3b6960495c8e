// Package affinity finds out from a replica's requests whether a load balancer sends each
// tenant to one replica, and to which. It has no lock and no clock.
//
// A tenant's requests are counted in rounds. A few requests can come through one replica by
// chance, so a tenant moves only while the rounds of all the replica's tenants are steady.
package affinity

import "time"

const (
	// roundTime is the shortest round. The first request after it ends the round, and
	// begins the next.
	roundTime = 2 * time.Second
	// strayShare is the divisor for the requests of a steady round that may come through
	// other replicas.
	strayShare = 10
	// settleTime is how long a tenant's rounds must be steady before it moves.
	settleTime = 10 * time.Second

	// A steady round adds 1 to a Tally and any other round subtracts penalty, so the score
	// rises if more than 75% are steady. A random choice makes at most 50% steady.
	penalty = 3
	// threshold is the score from which a Tally is steady. It counts up to twice that.
	threshold = 20
)

// A Tenant counts the requests of one tenure. The zero value has seen none.
type Tenant struct {
	entry       string    // the replica through which the round's first request came
	since       time.Time // when the steady rounds began
	began       time.Time // of the round
	all, strays int
}

// A Round is the result of a request.
type Round uint8

// The results.
const (
	Open      Round = iota // the round continues
	Scattered              // it has ended, and its requests came through several replicas
	Steady                 // it has ended, and nearly all came through one
	Settled                // the same, and so it has been for long enough to move the tenant there
)

// Note counts a request that came through the replica named entry.
func (t *Tenant) Note(entry string, now time.Time) Round {
	round := Open
	switch {
	case t.all == 0:
		t.since = now
	case now.Sub(t.began) < roundTime:
		t.all++
		if entry != t.entry {
			t.strays++
		}
		return Open
	case entry != t.entry || t.strays*strayShare > t.all:
		round, t.since = Scattered, now
	case now.Sub(t.since) < settleTime:
		round = Steady
	default:
		round = Settled
	}
	t.entry, t.began, t.all, t.strays = entry, now, 1, 0
	return round
}

// A Tally sums up the rounds of a replica's tenants. The zero value is not steady.
type Tally struct{ score, pending int }

// Add counts a round that has ended.
func (t *Tally) Add(r Round) {
	if r == Scattered {
		t.pending -= penalty
	} else {
		t.pending++
	}
}

// Steady reports whether the load balancer keeps tenants on their replicas. Rounds count
// together from one call to the next, so that a lucky run among many does not decide.
func (t *Tally) Steady() bool {
	t.score, t.pending = min(max(t.score+t.pending, 0), 2*threshold), 0
	return t.score >= threshold
}
