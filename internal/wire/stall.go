package wire

import "time"

// Stalled returns nil unless the peer has been silent for Config.StallTimeout. Calls
// then fail with [ErrSilent], so that their callers can try another node. The channel is
// closed when the peer responds or the connection ends. The connection stays open
// because a peer that is only busy may take much longer to admit a new one.
func (c *Conn) Stalled() <-chan struct{} {
	if resumed := c.resumed.Load(); resumed != nil {
		return *resumed
	}
	return nil
}

func (c *Conn) resume() {
	if resumed := c.resumed.Load(); resumed != nil && c.resumed.CompareAndSwap(resumed, nil) {
		close(*resumed)
	}
}

// checkSilence runs at each beat, and stalls the connection if it is time to.
func (c *Conn) checkSilence(silence time.Duration) {
	if !c.silences.tooLong(silence, c.config) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	resumed := make(chan struct{})
	if c.err != nil || !c.resumed.CompareAndSwap(nil, &resumed) {
		return
	}
	for stream, call := range c.calls {
		if c.withdraw(stream, call) {
			c.put(frame{kind: kindCancel, stream: stream})
			call.outcome <- outcome{err: &Broken{Err: ErrSilent}}
		} else {
			call.outcome <- outcome{err: &NotSent{Err: ErrSilent}}
		}
	}
	c.wakeWriter()
}

// maxSlowness is the longest silence that a slow peer is granted. A longer one was
// an outage.
const maxSlowness = 10 * time.Second

// silences adapts the stall timeout to a peer that responds slowly or in bursts, whose
// calls would otherwise all fail before their responses arrive. After a silence that
// ended, the timeout is twice its length, until the peer has been prompt for maxSlowness.
type silences struct {
	current, previous time.Duration // of at least StallTimeout, or 0
	prompt            time.Duration // since the previous one
}

func (s *silences) tooLong(silence time.Duration, config Config) bool {
	if silence >= config.StallTimeout {
		s.current, s.prompt = silence, 0
		return silence >= min(2*s.previous, maxSlowness)
	}
	if s.current > 0 {
		s.current, s.previous = 0, s.current
	}
	if s.prompt += config.PingInterval; s.prompt > maxSlowness || s.previous > maxSlowness {
		s.previous = 0
	}
	return false
}
