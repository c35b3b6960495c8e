package durable_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/internal/fleet/clocks"
	"example.com/tenure/internal/journal"
)

const (
	day   = 24 * time.Hour
	week  = 7 * day
	month = 30 * day
)

// onHost returns the Store of a new process whose wall clock has an offset.
func onHost(b durable.Backend, offset time.Duration) *durable.Store {
	store := durable.New(b)
	store.SetClock(func() time.Time { return time.Now().Add(offset) })
	return store
}

// sweptStore keeps history for a week and deleted keys for a month.
func sweptStore(t *testing.T) durable.Backend {
	ctx, b := t.Context(), memory()
	store := durable.New(b)
	must(t, errors.Join(store.SetRetention(ctx, nil, "", week), store.SetKeepDeleted(ctx, nil, "", month), store.Sweep(ctx)))
	return b
}

// leaveTraces makes everything that can expire: history, a kept copy and a run.
func leaveTraces(t *testing.T, store *durable.Store) {
	ctx, cluster := t.Context(), newSite(t)
	defer cluster.holder.Close(ctx) // its renewals would slow virtual time down
	lease, err := cluster.holder.Acquire(ctx, "key")
	must(t, err)
	log := write(t, store, "history", lease, "a")
	add(t, log, "b")
	must(t, log.Checkpoint(ctx, 2, strings.NewReader("a b")))
	write(t, store, "k", lease, "a")
	must(t, store.Erase(ctx, "k", lease))
	must(t, journal.Of(store).Append(ctx, "1", true, []byte("{}")))
}

// wantTraces checks which traces are stored, whatever a reader's clock makes of them.
func wantTraces(t *testing.T, b durable.Backend, want string) {
	t.Helper()
	ctx, early := t.Context(), onHost(b, -365*day)
	var got []string
	if _, err := early.PointAt(ctx, "history", mark("1-1")); err == nil {
		got = append(got, "history")
	}
	if runs, _ := journal.Of(early).List(ctx); len(runs) > 0 {
		got = append(got, "run")
	}
	if len(binObjects(t, b)) > 0 {
		got = append(got, "copy")
	}
	if strings.Join(got, " ") != want {
		t.Errorf("the store has %q, want %q", got, want)
	}
}

func wantListed(t *testing.T, store *durable.Store) {
	t.Helper()
	if copies, err := store.Deleted(t.Context(), "k"); err != nil || len(copies) != 1 {
		t.Errorf("the kept copies are %v, with error %v", copies, err)
	}
}

// publishClock adds the reading of a replica with a correct clock.
func (s site) publishClock(host string) {
	key := clocks.Reading{Time: time.Now(), Host: host}.Key("shop", "r/"+host)
	_, err := s.holder.Acquire(s.t.Context(), key)
	must(s.t, err)
}

// witnessed returns a Store with a correct clock, which has seen a host publish the same time.
func witnessed(t *testing.T, b durable.Backend, host string) *durable.Store {
	ctx, store, cluster := t.Context(), durable.New(b), newSite(t)
	defer cluster.holder.Close(ctx) // its renewals would slow virtual time down
	must(t, store.Bind(ctx, cluster, "shop"))
	cluster.publishClock(host)
	must(t, store.Bind(ctx, cluster, "shop"))
	return store
}

// bindAlone binds a Store like the only replica of a fleet.
func bindAlone(t *testing.T, store *durable.Store) {
	cluster := newSite(t)
	must(t, errors.Join(store.Bind(t.Context(), cluster, "shop"), cluster.holder.Close(t.Context())))
}

func TestAFastClockDeletesNothing(t *testing.T) {
	for _, lead := range []time.Duration{2 * day, 40 * day, 3650 * day} {
		t.Run(fmt.Sprint(lead), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, b, backup := t.Context(), sweptStore(t), memory()
				leaveTraces(t, durable.New(b))
				must(t, durable.New(b).CopyTo(ctx, durable.New(backup), nil))
				must(t, onHost(b, lead).Sweep(ctx))
				must(t, onHost(b, lead).CopyTo(ctx, onHost(backup, lead), nil))
				wantListed(t, onHost(b, lead))
				wantListed(t, durable.New(backup))

				fast := onHost(b, lead) // its clock stays wrong, and it sweeps daily
				for days := range 32 {
					must(t, fast.Sweep(ctx))
					switch {
					case days < 7:
						wantTraces(t, b, "history run copy")
					case days > 7 && days < 30:
						wantTraces(t, b, "copy")
					case days > 30:
						wantTraces(t, b, "")
					}
					time.Sleep(day)
				}
			})
		})
	}
}

func TestAStepBetweenSweepsDeletesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), sweptStore(t)
		store := durable.New(b)
		must(t, store.Sweep(ctx))
		leaveTraces(t, store)
		store.SetClock(func() time.Time { return time.Now().Add(40 * day) })
		must(t, store.Sweep(ctx))
		wantTraces(t, b, "history run copy")

		store.SetClock(time.Now)
		must(t, store.Sweep(ctx))
		time.Sleep(week + time.Minute)
		must(t, store.Sweep(ctx))
		wantTraces(t, b, "copy")
	})
}

func TestALoneSlowClockLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), sweptStore(t)
		slow := onHost(b, -40*day)
		must(t, slow.Sweep(ctx)) // as a replica does that finds the last sweep in the future
		leaveTraces(t, slow)
		must(t, errors.Join(durable.New(b).Sweep(ctx), durable.New(b).Sweep(ctx)))
		wantTraces(t, b, "history run copy")
		must(t, witnessed(t, b, "other").Sweep(ctx))
		wantTraces(t, b, "history run copy")
		wantKept(t, durable.New(b), "a")
	})
}

func TestAConfirmedCorrectionLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), sweptStore(t)
		must(t, onHost(b, -40*day).Sweep(ctx))
		time.Sleep(day)
		slow := onHost(b, -40*day) // a restart is a leap too, but not the correction
		must(t, slow.Sweep(ctx))
		leaveTraces(t, slow)
		store := witnessed(t, b, "other")
		must(t, errors.Join(store.Sweep(ctx), store.Sweep(ctx)))
		wantTraces(t, b, "history run copy")
	})
}

func TestASlowClockLosesNothingWithoutASweep(t *testing.T) {
	for name, c := range map[string]struct{ first, idle, lag time.Duration }{
		"it has created the store":          {first: -40 * day, lag: 40 * day},
		"it is behind the last sweep":       {lag: 40 * day},
		"it is still after the last sweep":  {idle: 3 * day, lag: 2 * day},
		"it is behind by a time zone":       {lag: 8 * time.Hour},
		"it is slower than the first sweep": {first: -day, lag: 40 * day},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, b := t.Context(), memory()
				first := onHost(b, c.first)
				must(t, errors.Join(first.SetRetention(ctx, nil, "", week), first.SetKeepDeleted(ctx, nil, "", month), first.Sweep(ctx)))
				time.Sleep(c.idle)
				slow := onHost(b, -c.lag)
				bindAlone(t, slow)
				leaveTraces(t, slow)
				expectWholePeriods(t, b, witnessed(t, b, "other"))
			})
		})
	}
}

// expectWholePeriods sweeps new traces shortly before and after they expire.
func expectWholePeriods(t *testing.T, b durable.Backend, store *durable.Store) {
	t.Helper()
	start := time.Now()
	for _, step := range []struct {
		age  time.Duration
		want string
	}{{0, "history run copy"}, {week - time.Hour, "history run copy"}, {week + time.Hour, "copy"}, {month - time.Hour, "copy"}, {month + time.Hour, ""}} {
		time.Sleep(step.age - time.Since(start))
		must(t, store.Sweep(t.Context()))
		wantTraces(t, b, step.want)
	}
}

func TestAStepBackBetweenSweepsLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, cluster := sweptStore(t), newSite(t)
		var offset atomic.Int64
		store := durable.New(b)
		store.SetClock(func() time.Time { return time.Now().Add(time.Duration(offset.Load())) })
		must(t, errors.Join(store.Bind(t.Context(), cluster, "shop"), cluster.holder.Close(t.Context())))
		watching, stop := context.WithCancel(t.Context())
		go store.WatchBinding(watching, cluster, "shop")

		offset.Store(int64(-40 * day))
		time.Sleep(clocks.Slack + time.Minute)
		leaveTraces(t, store)
		offset.Store(0)
		stop()
		expectWholePeriods(t, b, store)
	})
}

func TestACorrectedFastClockDelaysNoDeletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := sweptStore(t)
		must(t, onHost(b, 40*day).Sweep(t.Context()))
		store := durable.New(b)
		bindAlone(t, store)
		must(t, store.Sweep(t.Context()))
		wantNoDelay(t, store)
	})
}

func TestAPartlyCorrectedClockDeletesNothingEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := sweptStore(t)
		leaveTraces(t, durable.New(b))
		must(t, onHost(b, 40*day).Sweep(t.Context()))
		expectWholePeriods(t, b, onHost(b, 8*time.Hour))
	})
}

func TestAnOperatorConfirmsTheClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), sweptStore(t)
		leaveTraces(t, durable.New(b))
		time.Sleep(20 * time.Hour)
		must(t, errors.Join(durable.New(b).SetRetention(ctx, nil, "", time.Hour), durable.New(b).Sweep(ctx)))
		wantTraces(t, b, "history run copy")
		must(t, durable.New(b).Sweep(clocks.WithConfirmed(ctx)))
		wantTraces(t, b, "copy")
		wantNoDelay(t, durable.New(b))

		cluster, fast := newSite(t), onHost(b, 40*day)
		must(t, fast.Bind(ctx, cluster, "shop"))
		cluster.publishClock("other")
		must(t, errors.Join(fast.Bind(ctx, cluster, "shop"), fast.Sweep(clocks.WithConfirmed(ctx))))
		wantTraces(t, b, "copy")
	})
}

func wantNoDelay(t *testing.T, store *durable.Store) {
	t.Helper()
	if delay, err := store.SweepDelay(t.Context()); delay != 0 || err != nil {
		t.Errorf("the sweep's delay is %v, with error %v", delay, err)
	}
}

func TestBindDoesNotFreezeTheClock(t *testing.T) {
	for _, offset := range []time.Duration{-3650 * day, 3650 * day} {
		synctest.Test(t, func(t *testing.T) {
			ctx, b, cluster := t.Context(), sweptStore(t), newSite(t)
			store := onHost(b, offset)
			must(t, errors.Join(store.Bind(ctx, cluster, "shop"), cluster.holder.Close(ctx)))
			store.SetClock(time.Now)
			time.Sleep(clocks.Slack + time.Second)
			must(t, store.Sweep(ctx))
			leaveTraces(t, store)
			time.Sleep(month + time.Minute)
			must(t, store.Sweep(ctx))
			wantTraces(t, b, "")
		})
	}
}

func TestASlowClockRecordsTheFleetsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b, cluster := t.Context(), sweptStore(t), newSite(t)
		cluster.publishClock("other")
		slow := onHost(b, -40*day)
		must(t, slow.Bind(ctx, cluster, "shop"))
		leaveTraces(t, slow)
		must(t, durable.New(b).Sweep(ctx))
		wantTraces(t, b, "history run copy")
		wantNoDelay(t, slow)
	})
}

func TestAnOutageDelaysDeletionByOnePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := sweptStore(t)
		leaveTraces(t, durable.New(b))
		time.Sleep(40 * day)
		expectWholePeriods(t, b, witnessed(t, b, "other"))
	})
}

func TestTheFleetContradictsAFirstSweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b, cluster := t.Context(), memory(), newSite(t)
		store, fast := durable.New(b), onHost(b, 40*day)
		must(t, errors.Join(store.SetRetention(ctx, nil, "", week), store.SetKeepDeleted(ctx, nil, "", month), store.Bind(ctx, cluster, "shop")))
		leaveTraces(t, store)
		cluster.publishClock("other")
		must(t, errors.Join(fast.Compact(ctx, cluster), fast.Bind(ctx, cluster, "shop"), fast.Sweep(ctx)))
		wantTraces(t, b, "history run copy")
	})
}
