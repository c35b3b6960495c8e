package task

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A chanLock is a lock that lets virtual time pass while goroutines wait for it.
type chanLock chan struct{}

func (l chanLock) Lock()   { l <- struct{}{} }
func (l chanLock) Unlock() { <-l }

func TestPoolDoesNotGrowOnContention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lock := make(chanLock, 1)
		p := Pool{Group: new(Group), Size: 4, Stall: time.Millisecond, Throttle: func() { lock <- struct{}{}; <-lock }}
		var started atomic.Int32
		served := 0 // guarded by lock
		lock.Lock()
		for range 100 {
			p.Go(func() {
				started.Add(1)
				lock.Lock()
				served++
				lock.Unlock()
				time.Sleep(time.Hour)
			})
		}
		time.Sleep(time.Second)
		if started.Load() != 4 {
			t.Errorf("%d jobs wait for the lock, want 4", started.Load())
		}
		lock.Unlock()
		time.Sleep(time.Second)
		if started.Load() != 100 {
			t.Errorf("%d slow jobs have started, want 100", started.Load())
		}
		p.Group.Wait()
		if served != 100 {
			t.Errorf("%d jobs got the lock, want 100", served)
		}
	})
}
