package procs

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestSharedScansKeepUpWithAnyNumberOfCallers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		scans := 0
		scan := Share(func() time.Time {
			scans++
			defer time.Sleep(time.Second)
			return time.Now()
		})
		var callers sync.WaitGroup
		for range 1000 {
			callers.Go(func() {
				called := time.Now()
				began := scan()
				if began.Before(called) || time.Since(called) > 2*time.Second {
					t.Errorf("the scan began %v after a call that took %v", began.Sub(called), time.Since(called))
				}
			})
			time.Sleep(3 * time.Millisecond)
		}
		callers.Wait()
		if scans != 4 {
			t.Errorf("%d scans, want 4", scans)
		}
	})
}
