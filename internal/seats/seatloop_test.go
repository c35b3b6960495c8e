package seats

import (
	"testing"
	"time"
)

func TestVotersRenewTheirSeatsTogether(t *testing.T) {
	const periods, period = 10, 1400 * time.Millisecond
	simulate(t, func(l *lab) {
		l.create(1)
		for range 2 {
			time.Sleep(3 * tick)
			l.add(1)
		}
		l.settle(10 * time.Second)
		for _, r := range l.running {
			r.stopWork()
			r.holder.Close(l.Context())
		}
		time.Sleep(period + tick/4)
		leader := l.voters()[0].local.node()
		busyTicks := 0
		for range periods * period / tick {
			before := leader.Status().CommitIndex
			time.Sleep(tick)
			if leader.Status().CommitIndex > before {
				busyTicks++
			}
		}
		if busyTicks != periods {
			l.Errorf("in %d periods, %d ticks had a renewal", periods, busyTicks)
		}
	})
}
