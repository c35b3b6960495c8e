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
	// handOverPatience is how long a stopping voter waits for all successors, if two of them already vote.
	handOverPatience = 8 * time.Second
)

// A roster is everything on which a replica's next membership change depends.
type roster struct {
	want    int
	table   seatTable
	steady  time.Duration // The seats have been unchanged for this long.
	members []tenure.Member
	silence map[string]time.Duration // for how long this node has not reached a member

	id, incarnation string
	joined          bool // the node knew its cluster before members was read
	seated          bool
	leaving         time.Duration // leaving is the time since the shutdown began, or 0 before it.
}

type change int

const (
	none    change = iota
	join           // ask to become a member without a vote
	promote        // ask for a vote
	remove         // ask for the removal of a member, possibly this one
	discard        // delete the data of this node, which is no member any more
	retire         // stop this node, which remains a member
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
	joining := slices.ContainsFunc(r.members, func(m tenure.Member) bool { return !m.Voter && r.table.seats(m.ID) })
	replaced := joining || len(r.members) > r.want || r.leaving > 0 && r.table.taken() > 0
	deadVoter := false
	for _, m := range r.members {
		if reachable(m) || r.table.seats(m.ID) || m.Voter && !replaced {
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
	case !self.Voter && r.mayVote():
		return promote, r.id
	case self.Voter && !r.seated:
		return r.departure(self)
	}
	return none, ""
}

// candidates returns the nonvoters that hold a seat, in the order of their admission, if the cluster has a
// sole voter that keeps its seat. A single candidate is not promoted, because a cluster of two voters fails
// twice as often as a cluster of one.
func (r roster) candidates() (ids []string) {
	var voters []string
	for _, m := range r.members {
		if m.Voter {
			voters = append(voters, m.ID)
		} else if r.table.seats(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	if len(voters) != 1 || !slices.ContainsFunc(r.table[:], func(s seat) bool { return s.held && s.id == voters[0] }) {
		return nil
	}
	return ids
}

// inReserve reports whether the replica is a nonvoter only because there is no third replica.
func (r roster) inReserve() bool { return slices.Equal(r.candidates(), []string{r.id}) }

// mayVote reports whether this nonvoter may ask for its promotion. Of several candidates, the one that was in
// reserve goes first, because it already reports that it is ready.
func (r roster) mayVote() bool {
	ids := r.candidates()
	return len(ids) == 0 || len(ids) > 1 && ids[0] == r.id
}

func (r roster) self() (tenure.Member, bool) {
	i := slices.IndexFunc(r.members, func(m tenure.Member) bool { return m.ID == r.id && m.Incarnation == r.incarnation })
	if i < 0 {
		return tenure.Member{}, false
	}
	return r.members[i], true
}

// departure returns the change for a voter without a seat.
func (r roster) departure(self tenure.Member) (change, string) {
	var others, staying, later int
	for _, m := range r.members {
		if m.ID == self.ID || !m.Voter {
			continue
		}
		others++
		switch {
		case !reachable(m):
		case r.table.seats(m.ID):
			staying++
		case !self.Leader && (m.Leader || m.ID > self.ID):
			later++
		}
	}
	// The cluster shrinks only when a replica stops. It shrinks to one voter only if no other replica is about
	// to become a voter.
	complete := staying > 0 && staying == r.table.taken() && min(r.leaving, r.steady) >= successionTime
	switch {
	case staying > 0 && staying+later >= r.want: // one old voter leaves for each new one, in the order of their IDs and the leader last
		return remove, r.id
	case complete && (staying%2 == 1 || later > 0):
		return remove, r.id
	case complete && staying == others:
		// Removing this voter would leave an even number with the same quorum. It stays a member, because it
		// may return.
		return retire, r.id
	case r.leaving >= handOverPatience && staying >= 2:
		return remove, r.id
	}
	return none, ""
}
