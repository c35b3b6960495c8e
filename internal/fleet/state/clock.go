package state

// AttrClock is the member key parameter that says whether a replica's wall clock is far from the
// fleet's time. Releases up to 0.6.0 lack it.
const AttrClock = "clock"

// The values of AttrClock.
const (
	ClockRight = "right"
	ClockWrong = "wrong"
)

// hasWrongClock reports whether a replica's tenants must move because of its clock.
func (t *Table) hasWrongClock(p *Peer) bool {
	return p.clock == ClockWrong && t.HasClockRefuge(p.Owner)
}

// HasClockRefuge reports whether a replica's tenants move once it says that its clock is wrong. They
// stay if most clocks are wrong, if no other replica accepts them, or if one would not follow this rule.
func (t *Table) HasClockRefuge(owner string) bool {
	count, refuge := map[string]int{ClockWrong: 1}, false
	for _, other := range t.peers {
		if other.Runs() && other.Owner != owner {
			count[other.clock]++
			refuge = refuge || other.clock == ClockRight && other.store != StoreLost && t.Takes(other)
		}
	}
	return refuge && count[""] == 0 && count[ClockWrong] <= count[ClockRight]
}
