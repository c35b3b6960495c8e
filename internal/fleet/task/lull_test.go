package task

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitersDoNotShortenEachOthersLull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		var lull Lull
		var waiters sync.WaitGroup
		began := time.Now()
		await := func(want time.Duration) {
			lull.Await(t.Context(), 100*ms)
			if time.Since(began) != want {
				t.Errorf("Await returned after %v, want %v", time.Since(began), want)
			}
		}
		waiters.Go(func() { await(200 * ms) })
		time.Sleep(30 * ms)
		lull.Interrupt()
		time.Sleep(30 * ms)
		await(160 * ms)
		waiters.Wait()
	})
}
