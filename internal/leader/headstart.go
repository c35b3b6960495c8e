package leader

import (
	"time"

	"example.com/tenure/fsm"
	"example.com/tenure/internal/machine"
)

// headStart returns how long after an outage only the holder can claim an expired tenure.
// It covers the holder's longest pause between two renewal attempts, which is an eighth of
// the TTL and at most 5 s, and the time to find the new leader.
func headStart(ttl time.Duration) time.Duration {
	return min(max(ttl/5, 2*time.Second), 6*time.Second, ttl)
}

// judge is the machine's judgement of a key, except that a tenure does not expire during
// its head start. That only delays a takeover, so it cannot affect safety.
func (s *Sequencer) judge(key string) machine.Judgement {
	j := s.cfg.Machine.Judge(key)
	if !j.Record.Held || !j.Grantable || s.cfg.SinceOutage == nil {
		return j
	}
	if left := headStart(j.TTL) - s.cfg.SinceOutage(); left > 0 {
		j.Grantable = false
		j.Evidence = fsm.Evidence{}
		j.Remaining = left
	}
	return j
}
