package machine

import "example.com/tenure"

// Expired counts the tenures whose TTL has passed on this node's clock. It takes time in
// proportion to the number of keys, but delays an apply for only one chunk of them.
// It omits tenures with the smallest TTL, which fleets use as marks and never renew.
func (m *Machine) Expired() (count int) {
	for chunk := 0; ; chunk++ {
		n, exists := m.expiredIn(chunk)
		if !exists {
			return count
		}
		count += n
	}
}

func (m *Machine) expiredIn(chunk int) (count int, exists bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if chunk >= len(m.observed.chunks) {
		return 0, false
	}
	if m.observed.chunks[chunk] == nil {
		return 0, true
	}
	now := m.cfg.Clock.Now()
	for _, s := range m.observed.chunks[chunk] {
		if s.index == 0 || s.ttl == tenure.MinTTL { // unused, released or a mark
			continue
		}
		s.at = m.learned.earliest(s.index, s.at)
		if s.left(now) == 0 {
			count++
		}
	}
	return count, true
}
