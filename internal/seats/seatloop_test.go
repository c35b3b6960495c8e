package seats

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRestartedVoterIsReadyAsSoonAsItHasASeat(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		old := l.running
		l.stop(old...)
		for _, r := range old {
			l.start(r.cfg)
		}
		l.until(5*time.Second, "all have a seat", func() bool {
			synctest.Wait()
			seated := 0
			for _, r := range l.running {
				if table, _ := r.conn.seats(); table.seats(r.ID()) && r.local.state() == working {
					l.must(r.Ready())
					seated++
				}
			}
			return seated == len(old)
		})
	})
}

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
