package gocron_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-co-op/gocron/v2"

	"example.com/tenure"
	tenuregocron "example.com/tenure/integrations/gocron"
)

func TestAlignedJobRunsOncePerPeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs atomic.Int32
		task := gocron.NewTask(func() { runs.Add(1) })
		for _, locks := range processes(t, 3) {
			time.Sleep(15 * time.Second)
			s, err := gocron.NewScheduler(gocron.WithDistributedLocker(tenuregocron.NewLocker(locks, 30*time.Second)))
			if err != nil {
				t.Fatal(err)
			}
			defer s.Shutdown()
			_, err = s.NewJob(gocron.DurationJob(time.Minute), task, gocron.WithName("report"), tenuregocron.Aligned(time.Minute))
			if err != nil {
				t.Fatal(err)
			}
			s.Start()
		}
		time.Sleep(3 * time.Minute)
		if n := runs.Load(); n != 3 {
			t.Errorf("%d runs in 3 periods", n)
		}
	})
}

func TestIsLeaderWaitsForTheFirstAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		for i, locks := range processes(t, 2) {
			elector := tenuregocron.NewElector(locks, "cron/leader")
			defer elector.Close()
			if err := elector.IsLeader(t.Context()); (err == nil) != (i == 0) {
				t.Errorf("elector %d: %v", i, err)
			}
		}
		if waited := time.Since(start); waited > time.Second {
			t.Errorf("waited %v of virtual time for a known result", waited)
		}
	})
}

func TestElectorReportsInvalidKey(t *testing.T) {
	e := tenuregocron.NewElector(processes(t, 1)[0], "")
	defer e.Close()
	if err := e.IsLeader(t.Context()); !errors.Is(err, tenure.ErrInvalid) {
		t.Errorf("got %v, want ErrInvalid", err)
	}
}
