package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/internal/fleet/alarm"
)

// jobProblems counts the tenants that the status lists with failing jobs, and those among
// them whose cause contains text.
func (w *world) jobProblems(text string) (listed, explained int) {
	status, err := fleet.ReadStatus(w.Context(), w.store, "books")
	w.must(err)
	for _, p := range status.Problems {
		if p.Kind == "job" {
			listed++
			if strings.Contains(p.Cause, text) {
				explained++
			}
		}
	}
	return listed, explained
}

func TestFailingJobsStayListed(t *testing.T) {
	const tenants = 60 // more than one replica reports
	var fixed atomic.Bool
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		expect := func(when string, wantListed, wantExplained int) {
			w.Helper()
			if listed, explained := w.jobProblems("550"); listed != wantListed || explained != wantExplained {
				w.Errorf("%s: %d tenants are listed and %d have the cause, want %d and %d", when, listed, explained, wantListed, wantExplained)
			}
		}
		for i := range tenants {
			w.must(a.set(all[0], fmt.Sprint("t", i), 5*time.Minute))
		}
		time.Sleep(15 * time.Second)
		expect("at first", tenants, tenants)
		for _, r := range all {
			r.leave()
		}
		expect("without a replica", tenants, 0)

		before := w.count()
		r := w.join("r1")
		gauge := fmt.Sprintf(`tenure_fleet_problems{fleet="books",kind="job"} %d`, tenants)
		var metrics strings.Builder
		w.must(r.WriteMetrics(&metrics))
		if !strings.Contains(metrics.String(), gauge) {
			w.Errorf("a new replica lacks %s", gauge)
		}
		time.Sleep(time.Minute)
		expect("after a restart", tenants, 50)
		if wakes := w.count() - before; wakes != tenants {
			w.Errorf("%d wakes to read the causes of %d tenants", wakes, tenants)
		}

		fixed.Store(true)
		for i := range tenants {
			r.expect(fmt.Sprint("t", i), 200)
		}
		time.Sleep(10 * time.Second)
		expect("after the repair", 0, 0)
	}, func(c *fleet.Config[*book]) {
		next := c.NextAlarm
		c.NextAlarm = func(ctx context.Context, b *book) (time.Time, error) {
			if fixed.Load() {
				alarm.ReportJobs(ctx, nil)
			} else {
				alarm.ReportJobs(ctx, errors.New("the mail server says 550"))
			}
			return next(ctx, b)
		}
	})
}

func TestJobWithinItsTimeoutIsNotHung(t *testing.T) {
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		w.must(a.set(all[0], "ann", time.Second))
		time.Sleep(time.Minute)
		if problems := all[0].Status().Problems; len(problems) > 0 || w.total() != 1 {
			w.Errorf("%d tenants are open, and the problems are %+v", w.total(), problems)
		}
		time.Sleep(time.Minute)
	}, func(c *fleet.Config[*book]) {
		ring := c.Alarm
		c.Alarm = func(ctx context.Context, b *book) error {
			job := alarm.Job{Name: "export", Timeout: 10 * time.Minute, Done: func(error) {}, Run: func(context.Context) error {
				time.Sleep(70 * time.Second)
				return nil
			}}
			return errors.Join(alarm.StartJob(ctx, job), ring(ctx, b))
		}
	})
}

func TestMigrationProblemOutlastsSleep(t *testing.T) {
	var repaired atomic.Bool
	withAlarms(t, func(w *world, all []*replica, _ *agenda) {
		all[0].expect("ann", 200)
		time.Sleep(time.Minute)
		if cause := w.problem(all[0], "migration"); !strings.Contains(cause, "migration 2 differs") || w.total() != 0 {
			w.Errorf("%d tenants are open, and the problem is %q", w.total(), cause)
		}
		repaired.Store(true)
		all[0].expect("ann", 200)
		time.Sleep(10 * time.Second)
		if problems := all[0].Status().Problems; len(problems) > 0 {
			w.Errorf("problems remain: %+v", problems)
		}
	}, func(c *fleet.Config[*book]) {
		c.NextAlarm = func(ctx context.Context, _ *book) (time.Time, error) {
			if repaired.Load() {
				alarm.ReportMigrations(ctx, nil)
			} else {
				alarm.ReportMigrations(ctx, errors.New("migration 2 differs"))
			}
			return time.Time{}, nil
		}
	})
}

func TestBriefJobFailureIsNotListed(t *testing.T) {
	var failing atomic.Bool
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		failing.Store(true)
		w.must(a.set(all[0], "ann", time.Second, 2*time.Second, time.Hour))
		time.AfterFunc(1500*time.Millisecond, func() { failing.Store(false) })
		for range 100 {
			time.Sleep(100 * time.Millisecond)
			if listed, _ := w.jobProblems(""); listed > 0 {
				w.Fatal("the tenant is listed")
			}
		}
	}, func(c *fleet.Config[*book]) {
		next := c.NextAlarm
		c.NextAlarm = func(ctx context.Context, b *book) (time.Time, error) {
			if failing.Load() {
				alarm.ReportJobs(ctx, errors.New("try again"))
			} else {
				alarm.ReportJobs(ctx, nil)
			}
			return next(ctx, b)
		}
	})
}

func TestCauseOfAFailingJobFollowsItsTenant(t *testing.T) {
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		var delays []time.Duration
		for i := range 20 { // each is due while the tenant closes after the one before
			delays = append(delays, 20*time.Second+time.Duration(i)*time.Second)
		}
		w.must(a.set(all[0], "ann", append(delays, time.Hour)...))
		first := w.ownerOf("ann").name
		time.Sleep(15 * time.Second)
		for range 40 {
			time.Sleep(time.Second)
			if _, explained := w.jobProblems("at " + first); explained != 1 {
				w.Fatal("the cause is missing")
			}
		}
		w.must(fleet.Cordon(w.Context(), w.store, "books", first))
		time.Sleep(30 * time.Second)
		if problems := all[0].Status().Problems; len(problems) != 1 || len(problems[0].Replicas) != 1 || problems[0].Replicas[0] == first {
			w.Errorf("after %s was cordoned, the problems are %+v", first, problems)
		}
	}, closeTakes(1500*time.Millisecond), func(c *fleet.Config[*book]) {
		next := c.NextAlarm
		c.NextAlarm = func(ctx context.Context, b *book) (time.Time, error) {
			alarm.ReportJobs(ctx, errors.New("failed at "+c.Replica))
			return next(ctx, b)
		}
	})
}
