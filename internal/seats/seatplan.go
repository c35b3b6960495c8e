package seats

import (
	"slices"
	"time"
)

const (
	// deference is how long a replica leaves a vacant seat to a more suitable one.
	deference = 400 * time.Millisecond
	// A replica gives up its seat if its node has not worked for joinPatience, or has been catching up for
	// catchUpPatience. Both times double with each lapse (see maxLapses).
	joinPatience    = 10 * time.Second
	catchUpPatience = time.Minute
	// A spare takes a seat from a failure domain that has a majority once the spare has run for provenAfter,
	// and the seats have not changed for steadyAfter. Each lapse multiplies steadyAfter by four.
	provenAfter = 15 * time.Second
	steadyAfter = 5 * time.Second

	// A lapse is a seat that a replica has let expire or could not use. Lapses are forgotten
	// once the replica has been connected for lapseMemory.
	maxLapses   = 6
	lapseMemory = 10 * time.Minute
	// After a lapse, a replica waits before it takes an expired seat, four times longer each time.
	firstPenalty = 2 * time.Second
	maxPenalty   = 2 * time.Minute
)

// A nodeState is what a replica's node contributes to the cluster.
type nodeState int32

const (
	outside    nodeState = iota // The node is not a member.
	stalled                     // The node has a vote, but cannot serve.
	catchingUp                  // The node is a member without a vote.
	working                     // The node votes, or waits for a third replica; see roster.inReserve.
)

// A seating is everything on which a replica's next move with a seat depends.
type seating struct {
	want      int
	table     seatTable
	unchanged [maxCount]time.Duration // Each seat has been unchanged for this long.
	connected bool

	self      occupant
	state     nodeState
	stuck     time.Duration // The node has been in its state for this long, with a seat and a leader.
	running   time.Duration
	lapses    int
	leaving   bool
	unreached bool // No voter has connected to this replica yet.
}

type move int

const (
	wait     move = iota
	keep          // renew the seat
	take          // acquire the vacant seat
	displace      // take the seat from its holder, in one command
	leave         // release the seat
	resign        // release the seat, and count a lapse
)

// own returns the replica's seats. A member also owns those of its earlier addresses.
func (s seating) own() (numbers []int) {
	for i, seat := range s.table {
		if seat.held && seat.id == s.self.id && (seat.addr == s.self.addr || s.state != outside) {
			numbers = append(numbers, i)
		}
	}
	return numbers
}

// next returns the next move and its seat. It is a pure function.
func (s seating) next() (move, int) {
	own := s.own()
	if len(own) == 0 {
		return s.nextWithoutSeat()
	}
	number := own[len(own)-1]
	patience := joinPatience
	if s.state == catchingUp {
		patience = catchUpPatience
	}
	switch {
	case s.leaving || len(own) > 1 || number >= s.want:
		return leave, number
	case s.state != working && s.stuck >= patience<<s.lapses:
		return resign, number
	case s.connected && s.table[number].occupant != s.self:
		return displace, number
	}
	return keep, number
}

func (s seating) nextWithoutSeat() (move, int) {
	if s.leaving || s.unreached || !s.connected || s.table.seats(s.self.id) {
		return wait, 0
	}
	for i, seat := range s.table[:s.want] {
		if seat.vacant() && s.unchanged[i] >= s.delay(seat) {
			return take, i
		}
	}
	// All spares choose the same seat, so only one of them succeeds.
	crowded := s.table.crowded()
	if crowded < 0 || s.self.domain == "" || s.table.taken() != s.want {
		return wait, 0
	}
	improves := s.table.inDomain(s.self.domain)+1 < s.table.inDomain(s.table[crowded].domain)
	steady := slices.Min(s.unchanged[:]) >= steadyAfter<<(2*s.lapses)
	if improves && steady && s.running >= provenAfter {
		return displace, crowded
	}
	return wait, 0
}

// delay returns how long a seat must have been vacant for this replica to take it. A replica that has had
// lapses gives the holder of an expired seat more time to return, so that two unreliable replicas stop
// replacing each other. That backoff does not apply to a released seat, whose voter is waiting for a
// successor.
func (s seating) delay(vacant seat) time.Duration {
	switch {
	case s.state == working:
		return 0
	case s.lapses > 0 && vacant.expired:
		return min(firstPenalty<<(2*s.lapses-2), maxPenalty)
	case s.lapses > 0:
		return 2 * deference
	case s.table.inDomain(s.self.domain) >= s.want/2:
		return deference
	}
	return 0
}
