package seats

import (
	"testing"
	"time"
)

// Replicas that start together read the record at the same instants. If each attempt began at such
// an instant, they would keep finding each other's inits, and all would withdraw.
func TestRivalInitsLeaveTheirLockstep(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.deploy(4)
		r := l.running[0]
		loop := &autoRecoveryLoop{log: r.log, recovery: r.recovery, refusal: errRival}
		shortest, longest := time.Hour, time.Duration(0)
		for range 20 {
			began := time.Now()
			l.must(loop.initialize(l.Context()))
			shortest = min(shortest, time.Since(began))
			longest = max(longest, time.Since(began))
		}
		if longest-shortest < tick {
			l.Errorf("the attempts ended after %v to %v", shortest, longest)
		}
	})
}
