package seats

import (
	"slices"
	"time"

	"example.com/tenure"
)

const (
	// lostAfter is how long a member without a seat must be unreachable to be removed.
	lostAfter = 5 * time.Second
	// successionTime is how long a stopping voter gives the spares to take the vacant seats.
	successionTime = 1500 * time.Millisecond
	// handOverPatience is how long it waits for all successors, if two of them already vote.
	handOverPatience = 8 * time.Second
)

// A roster is everything on which a replica's next membership change depends.
type roster struct {
	want    int
	bench   bench
	steady  time.Duration // since the seats changed
	members []tenure.Member
	silence map[string]time.Duration // for how long this node has not reached a member

	id, incarnation string
	joined          bool // the node knew its cluster before members was read
	seated          bool
	leaving         time.Duration // since the shutdown began, or 0
}

type change int

const (
	none    change = iota
	join           // ask to become a member without a vote
	promote        // ask for a vote
	remove         // ask for the removal of a member, possibly this one
	discard        // delete the data of this node, which is no member any more
)

func reachable(m tenure.Member) bool { return m.Reachable || m.Unprobed }

// next returns at most one change, and the ID of its member. It is a pure function, and it
// only proposes: the leader checks each change against the current configuration.
func (r roster) next() (change, string) {
	self, listed := r.self()
	switch {
	case r.joined && !listed:
		return discard, r.id
	case r.seated && !r.joined:
		return join, r.id
	case !listed:
		return none, ""
	case !r.seated && !self.Voter:
		return remove, r.id
	}
	// A dead voter leaves before its replacement votes, or it would raise the quorum. It stays
	// while there is no replacement, because it may return.
	replaced := len(r.members) > r.want || r.leaving > 0 && r.bench.taken() > 0
	deadVoter := false
	for _, m := range r.members {
		if reachable(m) || r.bench.seats(m.ID) || m.Voter && !replaced {
			continue
		}
		if r.silence[m.ID] >= lostAfter {
			return remove, m.ID
		}
		deadVoter = deadVoter || m.Voter
	}
	switch {
	case deadVoter:
		return none, ""
	case !self.Voter:
		return promote, r.id
	case !r.seated && r.dispensable(self):
		return remove, r.id
	}
	return none, ""
}

func (r roster) self() (tenure.Member, bool) {
	i := slices.IndexFunc(r.members, func(m tenure.Member) bool { return m.ID == r.id && m.Incarnation == r.incarnation })
	if i < 0 {
		return tenure.Member{}, false
	}
	return r.members[i], true
}

// dispensable reports whether a voter without a seat may leave.
func (r roster) dispensable(self tenure.Member) bool {
	var staying, later int
	for _, m := range r.members {
		switch {
		case m.ID == self.ID || !m.Voter || !reachable(m):
		case r.bench.seats(m.ID):
			staying++
		case !self.Leader && (m.Leader || m.ID > self.ID):
			later++
		}
	}
	// One old voter leaves for each new one, in the order of their IDs and the leader last.
	if staying > 0 && staying+later >= r.want {
		return true
	}
	// The cluster shrinks only for a replica that stops, and to one voter only if no other is coming.
	complete := staying == r.bench.taken() && min(r.leaving, r.steady) >= successionTime
	return complete && staying >= 1 || r.leaving >= handOverPatience && staying >= 2
}
