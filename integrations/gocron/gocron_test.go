package gocron_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-co-op/gocron/v2"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	tenuregocron "example.com/tenure/integrations/gocron"
	"example.com/tenure/lock"
)

// processes returns the locks of so many processes that share a store.
func processes(t *testing.T, n int) []*lock.Locks {
	t.Helper()
	store := holdertest.NewStore(nil)
	all := make([]*lock.Locks, n)
	for i := range all {
		h, err := holder.New(holder.Config{Store: store, Replica: "scheduler", TTL: 2 * time.Second, Clock: tenure.MonotonicClock()})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = h.Close(context.Background()) })
		all[i] = lock.New(h)
	}
	return all
}

// schedule starts a scheduler that runs the job at the given instants.
func schedule(t *testing.T, option gocron.SchedulerOption, job func(), at ...time.Time) {
	t.Helper()
	s, err := gocron.NewScheduler(option)
	if err != nil {
		t.Fatal(err)
	}
	if _, err = s.NewJob(gocron.OneTimeJob(gocron.OneTimeJobStartDateTimes(at...)), gocron.NewTask(job), gocron.WithName("job")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Shutdown() })
	s.Start()
}

// Each run of a job happens in one of the processes, also where one clock is late.
func TestLockerRunsOnce(t *testing.T) { synctest.Test(t, lockerRunsOnce) }

func lockerRunsOnce(t *testing.T) {
	var runs atomic.Int32
	start := time.Now().Add(500 * time.Millisecond)
	for i, locks := range processes(t, 3) {
		late := time.Duration(i) * 50 * time.Millisecond
		option := gocron.WithDistributedLocker(tenuregocron.NewLocker(locks, time.Second))
		schedule(t, option, func() { runs.Add(1) }, start.Add(late), start.Add(late+2*time.Second))
	}
	time.Sleep(time.Until(start.Add(3 * time.Second)))
	if n := runs.Load(); n != 2 {
		t.Errorf("%d runs, want 2", n)
	}
}

// One process runs all jobs, and the next one does when it closes.
func TestElectorRunsOnce(t *testing.T) { synctest.Test(t, electorRunsOnce) }

func electorRunsOnce(t *testing.T) {
	var runs atomic.Int32
	start := time.Now().Add(500 * time.Millisecond)
	var electors []*tenuregocron.Elector
	for _, locks := range processes(t, 3) {
		e := tenuregocron.NewElector(locks, "leader")
		t.Cleanup(e.Close)
		electors = append(electors, e)
		schedule(t, gocron.WithDistributedElector(e), func() { runs.Add(1) }, start, start.Add(time.Second))
	}
	time.Sleep(time.Until(start.Add(500 * time.Millisecond)))
	for _, e := range electors {
		if e.IsLeader(t.Context()) == nil {
			e.Close()
			break
		}
	}
	time.Sleep(time.Until(start.Add(2 * time.Second)))
	if n := runs.Load(); n != 2 {
		t.Errorf("%d runs, want 2", n)
	}
}
