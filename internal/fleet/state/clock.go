package state

// AttrClock is the member key parameter that says whether a replica's wall clock is far from the
// fleet's time. Releases up to 0.6.0 lack it.
const AttrClock = "clock"

// AttrClockHost is the member key parameter that is equal for replicas that share a wall clock.
const AttrClockHost = "clock-host"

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
// As for the fleet's time, each host counts once, unless there is only one.
func (t *Table) HasClockRefuge(owner string) bool {
	wrong, right := make(map[string]int), make(map[string]int) // the replicas on each host
	hosts := make(map[string]bool)
	var host string
	refuge := false
	for _, p := range t.peers {
		if !p.Runs() {
			continue
		}
		host = p.Attrs.Get(AttrClockHost)
		hosts[host] = true
		switch {
		case p.Owner == owner || p.clock == ClockWrong:
			wrong[host]++
		case p.clock == ClockRight:
			right[host]++
			refuge = refuge || p.store != StoreLost && !p.Full && t.Takes(p)
		default:
			return false
		}
	}
	if len(hosts) == 1 {
		return refuge && wrong[host] <= right[host]
	}
	return refuge && len(wrong) <= len(right)
}
