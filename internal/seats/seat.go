package seats

import (
	"fmt"
	"strings"
	"time"
)

const (
	// seatTTL is the time after which a dead voter's seat is vacant.
	seatTTL        = 5 * time.Second
	renewalsPerTTL = 4
)

// A seat is the lease on the key voter-seat/NAME/NUMBER. It protects no data, so it has no
// gate, and one replica may take it from another.
type seat struct {
	occupant
	epoch   uint64
	held    bool
	expired bool
}

func (s seat) vacant() bool { return !s.held || s.expired }

// A seatTable has all possible seats, because replicas can differ in Config.Count during a rollout.
type seatTable [maxCount]seat

// taken returns the number of seats that are not vacant.
func (b seatTable) taken() int { return b.count(func(seat) bool { return true }) }

func (b seatTable) seats(id string) bool { return b.count(func(s seat) bool { return s.id == id }) > 0 }

// inDomain returns the number of taken seats in a failure domain. It returns 0 for the empty domain, because
// replicas without a domain are not assumed to fail together.
func (b seatTable) inDomain(domain string) int {
	return b.count(func(s seat) bool { return domain != "" && s.domain == domain })
}

func (b seatTable) count(matches func(seat) bool) (n int) {
	for _, s := range b {
		if !s.vacant() && matches(s) {
			n++
		}
	}
	return n
}

// crowded returns the last seat of the domain that has a majority of the taken seats, or -1.
func (b seatTable) crowded() int {
	for i := len(b) - 1; i >= 0; i-- {
		if !b[i].vacant() && b.inDomain(b[i].domain) > b.taken()/2 {
			return i
		}
	}
	return -1
}

// hasNamesake reports whether a seat has this ID with another address.
func (b seatTable) hasNamesake(id, addr string) bool {
	return b.count(func(s seat) bool { return s.id == id && s.addr != addr }) > 0
}

// An occupant is the owner of a seat, ID/ADDRESS/LARGEST_TTL/DOMAIN. It has no random part,
// so a restarted voter keeps its seat. It carries the cluster's largest TTL to the spares,
// which need that for a recovery.
type occupant struct {
	id, addr, domain string
	largestTTL       time.Duration
}

func (o occupant) owner() string {
	return fmt.Sprintf("%s/%s/%v/%s", o.id, o.addr, o.largestTTL, o.domain)
}

func parseOccupant(owner string) (o occupant) {
	o.id, owner, _ = strings.Cut(owner, "/")
	o.addr, owner, _ = strings.Cut(owner, "/")
	owner, o.domain, _ = strings.Cut(owner, "/")
	o.largestTTL, _ = time.ParseDuration(owner)
	return o
}
