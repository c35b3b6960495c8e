package service_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// This file has the recurring job of docs/guides/background.md.

// A schedule is a row in your database that holds the time of a job's next run.
type schedule interface {
	// Load returns the stored time. If there is none yet, it stores firstRun and returns that.
	Load(ctx context.Context, firstRun time.Time) (time.Time, error)
	// Advance stores next, unless a later time is already stored.
	Advance(ctx context.Context, next time.Time) error
}

// runHourly calls job for each full hour, including the hours that passed without an owner.
func runHourly(ctx context.Context, s schedule, job func(ctx context.Context, due time.Time) error) error {
	due, err := s.Load(ctx, time.Now().Truncate(time.Hour).Add(time.Hour))
	if err != nil {
		return err
	}
	for {
		select {
		case <-time.After(time.Until(due)): // fires immediately if the run is overdue
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return nil
		}
		if err := job(ctx, due); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return nil // the job may have stopped early, so the next owner repeats it
		}
		due = due.Add(time.Hour)
		if err := s.Advance(ctx, due); err != nil {
			return err
		}
	}
}

func digestConfig(s schedule, sendDigest func(context.Context, time.Time) error) fleet.Config[string] {
	return fleet.Config[string]{
		Tenants: fleet.Fixed("digest"),
		Open:    func(_ context.Context, name string, _ *holder.Lease) (string, error) { return name, nil },
		Run:     func(ctx context.Context, _ string) error { return runHourly(ctx, s, sendDigest) },
	}
}

// A digestFleet has the cluster and the database that its replicas share. It runs in virtual
// time, which starts at midnight.
type digestFleet struct {
	*testing.T
	cluster  *holdertest.Store
	midnight time.Time

	mu             sync.Mutex
	next           time.Time
	failingAdvance bool
	sent           []string
}

func (d *digestFleet) Load(_ context.Context, firstRun time.Time) (time.Time, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.next.IsZero() {
		d.next = firstRun
	}
	return d.next, nil
}

func (d *digestFleet) Advance(_ context.Context, next time.Time) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.failingAdvance {
		d.failingAdvance = false
		return errors.New("the database is unreachable")
	}
	if next.After(d.next) {
		d.next = next
	}
	return nil
}

// start joins a replica on which each digest takes five minutes. Like many jobs, a digest
// returns nil when it is cancelled.
func (d *digestFleet) start(name string) *fleet.Fleet[string] {
	cfg := digestConfig(d, func(ctx context.Context, due time.Time) error {
		if time.Now().Before(due) {
			d.Errorf("the digest of %v started at %v", due, time.Now())
		}
		select {
		case <-time.After(5 * time.Minute):
		case <-ctx.Done():
			return nil
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		d.sent = append(d.sent, due.UTC().Format("15:04")+" by "+name)
		return nil
	})
	cfg.Name, cfg.Replica = "inbox", name
	cfg.Cluster = d.cluster
	cfg.Clock = tenure.MonotonicClock()
	cfg.Logger = hclog.NewNullLogger()
	replica, err := fleet.Join(d.Context(), cfg)
	if err != nil {
		d.Fatal(err)
	}
	d.Cleanup(func() { replica.Close() })
	return replica
}

func (d *digestFleet) sleepUntil(hour, minute time.Duration) {
	time.Sleep(time.Until(d.midnight.Add(hour*time.Hour + minute*time.Minute)))
}

func TestRecurringJobCatchesUp(t *testing.T) {
	for name, c := range map[string]struct {
		play func(*digestFleet)
		want []string
	}{
		"a move between two runs repeats nothing": {
			play: func(d *digestFleet) {
				first := d.start("r1")
				d.sleepUntil(1, 30)
				d.start("r2")
				first.Close()
			},
			want: []string{"01:00 by r1", "02:00 by r2"},
		},
		"the next owner repeats a run that a move has cancelled": {
			play: func(d *digestFleet) {
				first := d.start("r1")
				d.sleepUntil(1, 2)
				d.start("r2")
				first.Close()
			},
			want: []string{"01:00 by r2", "02:00 by r2"},
		},
		"runs without an owner follow in order, even the very first": {
			play: func(d *digestFleet) {
				first := d.start("r1")
				d.sleepUntil(0, 59)
				first.Close()
				d.sleepUntil(2, 1)
				d.start("r2")
			},
			want: []string{"01:00 by r2", "02:00 by r2"},
		},
		"a run that was not recorded is repeated with the same time": {
			play: func(d *digestFleet) {
				d.failingAdvance = true
				d.start("r1")
			},
			want: []string{"01:00 by r1", "01:00 by r1", "02:00 by r1"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := &digestFleet{T: t, cluster: holdertest.NewStore(tenure.MonotonicClock()), midnight: time.Now()}
				d.sleepUntil(0, 50)
				c.play(d)
				d.sleepUntil(2, 15)
				d.mu.Lock()
				defer d.mu.Unlock()
				if !slices.Equal(d.sent, c.want) {
					t.Errorf("the digests are %q, want %q", d.sent, c.want)
				}
			})
		})
	}
}
