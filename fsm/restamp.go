package fsm

// restamp is a shortcut through [State.execute] for the most common command: a renewal by number
// of a held tenure that keeps its TTL. Only the grant index changes then. For any other
// command, it changes nothing and returns false.
func (s *State) restamp(c *item, r *Result) bool {
	slot := c.number.Slot
	if c.kind != Renew || c.number.Serial == 0 || !s.validTTL(c.ttl) {
		return false
	}
	p, t := s.at(slot)
	if t == nil || t.serial != c.number.Serial || t.ttl != milliseconds(c.ttl) {
		return false
	}
	previous := p.hot[slot%pageSize]
	if previous == 0 {
		return false
	}
	packed := packGrant(slot, t.ttl, t.mode)
	s.sum += mix(mixIndex(s.index)+packed) - mix(mixIndex(previous)+packed)
	p.writableHot(s.generation)
	p.hot[slot%pageSize] = s.index
	r.renewed(slot, t, grant{index: s.index, ttl: t.ttl})
	return true
}
