package seats

import (
	"context"
	"sync/atomic"
	"testing"
	"time"
)

// restingSpare deploys four replicas, and returns shortly after a step of the resting spare.
// steps counts the steps of one of its loops.
func restingSpare(l storeLab) (spare *replica, steps *atomic.Int64) {
	l.Helper()
	l.deploy(4)
	spare = l.spares()[0]
	steps = new(atomic.Int64)
	spare.life.repeat(func(context.Context) { steps.Add(1) })
	time.Sleep(2*restAfter + untilNext(restTick) + tick/4)
	steps.Store(0)
	time.Sleep(2 * restTick)
	if n := steps.Swap(0); n != 2 {
		l.Fatalf("the spare took %d steps in %v", n, 2*restTick)
	}
	return spare, steps
}

func TestRestingSpareTakesAReleasedSeat(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		spare, _ := restingSpare(l)
		l.voters()[1].HandOver()
		time.Sleep(3 * tick) // Allow one tick each for the voter's step, the spare's step and a follower's delay.
		if table, _ := spare.conn.seats(); !table.seats(spare.ID()) {
			l.Errorf("the seats are %+v", table)
		}
	})
}

func TestRestingSpareStepsAtTheTickAfterAnEvent(t *testing.T) {
	for name, event := range map[string]func(storeLab, *replica){
		"shutdown": func(_ storeLab, spare *replica) { spare.HandOver() },
		"operation": func(l storeLab, spare *replica) {
			ask := func(context.Context) survey { return survey{} }
			l.must(spare.recovery.operate(l.Context(), ask, isOperating, func(survey) error { return nil }))
		},
		"changed record": func(l storeLab, spare *replica) {
			l.store.set(func() { l.store.stored = append([]byte(" "), l.store.stored...) })
			since := spare.store.watched().since
			l.until(readInterval, "a read", func() bool { return spare.store.watched().since.After(since) })
		},
		"lost cluster": func(l storeLab, spare *replica) {
			time.Sleep(tick) // so that the copy becomes stale between two rest ticks
			l.kill(l.voters()...)
			l.until(2*staleAfter, "a stale copy", func() bool { return !spare.Seats().Connected })
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulateWithStore(t, func(l storeLab) {
				spare, steps := restingSpare(l)
				event(l, spare)
				steps.Store(0)
				time.Sleep(2 * tick)
				if n := steps.Load(); n != 2 {
					l.Errorf("the spare took %d steps in two ticks", n)
				}
			})
		})
	}
}

func TestRestingSpareReadsTheRecordOnTime(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		spare, _ := restingSpare(l)
		for range 10 * readInterval / tick {
			time.Sleep(tick)
			if age := time.Since(spare.store.watched().began); age > readInterval {
				l.Fatalf("the last read began %v ago", age)
			}
		}
	})
}
