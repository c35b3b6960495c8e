package expiry_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/expiry"
)

// A listener knows of tenures what a watch told it, and nothing else.
type listener struct {
	tenure.Watch
	heard map[string]tenure.Event // the newest of each key
}

// listen takes in all that there is.
func (l *listener) listen(t *testing.T) {
	t.Helper()
	for {
		ctx, cancel := context.WithTimeout(t.Context(), time.Nanosecond)
		e, err := l.Next(ctx)
		cancel()
		if err != nil {
			return
		}
		l.heard[e.Record.Key] = e
	}
}

// judged returns whether a tenure is overdue or expired, as far as the listener knows.
func (l *listener) judged(key string) tenure.EventKind {
	if kind := l.heard[key].Kind; kind == tenure.EventOverdue || kind == tenure.EventExpired {
		return kind
	}
	return tenure.EventRenewed
}

// judge says the same of a view.
func judge(v tenure.View) tenure.EventKind {
	switch {
	case !v.Record.Held:
	case v.Expired:
		return tenure.EventExpired
	case v.Remaining <= v.TTL*3/10:
		return tenure.EventOverdue
	}
	return tenure.EventRenewed
}

// Whatever happens to tenures, and in whatever order, who takes the newest event of a
// key for what is true of it knows which tenures are overdue and expired, a tenth of a
// TTL later.
func TestListenersKnowWhatHasExpired(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	const ttl = time.Second
	for seed := range uint64(100) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			s := holdertest.NewStore(nil)
			w, err := s.Watch(tenure.WatchOptions{Prefix: "k", Expiry: "k"})
			if err != nil {
				t.Fatal(err)
			}
			defer w.Close()
			l := &listener{w, make(map[string]tenure.Event)}
			story := ""
			for step := range 60 {
				key := fmt.Sprint("k", random.IntN(3))
				r := s.Get(key).Record
				of := tenure.Tenure{Key: key, Epoch: r.Epoch}
				switch what := random.IntN(6); {
				case !r.Held || what == 0:
					s.Acquire(t.Context(), tenure.AcquireRequest{Owner: fmt.Sprint("o", step), Asks: []tenure.Ask{{Key: key, RequestID: "1", TTL: ttl}}})
					story += " acquire " + key
				case what == 1:
					s.Release(t.Context(), tenure.ReleaseRequest{Owner: r.Owner, Endings: []tenure.Ending{{Key: key, Epoch: r.Epoch}}, Forget: random.IntN(2) == 0})
					story += " release " + key
				case what == 2:
					s.Forget(t.Context(), tenure.ForgetRequest{Owner: r.Owner, Tenures: []tenure.Tenure{of}})
					story += " forget " + key
				case what == 3:
					s.Renew(t.Context(), tenure.RenewRequest{Owner: r.Owner, Renewals: []tenure.Renewal{{Key: key, Epoch: r.Epoch, TTL: ttl}}})
					story += " renew " + key
				}
				pause := time.Duration(random.Int64N(int64(ttl)))
				story += fmt.Sprint(" ", pause)
				time.Sleep(pause)
				before := map[string]tenure.EventKind{}
				for i := range 3 {
					key := fmt.Sprint("k", i)
					before[key] = judge(s.Get(key))
				}
				for range 20 {
					time.Sleep(ttl / 100)
					l.listen(t)
				}
				for key, kind := range before {
					if now := judge(s.Get(key)); now == kind && l.judged(key) != now {
						t.Fatalf("seed %d:%s: %s is %v, and the newest event says %v", seed, story, key, now, l.heard[key])
					}
				}
			}
		})
	}
}

// Who resumes after a change misses none of its log entry: a judgement waits until all
// of them were told.
func TestEntriesAreNotTornApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := holdertest.NewStore(nil)
		acquire := func(ttl time.Duration, keys ...string) {
			req := tenure.AcquireRequest{Owner: "o"}
			for _, key := range keys {
				req.Asks = append(req.Asks, tenure.Ask{Key: key, RequestID: "1", TTL: ttl})
			}
			s.Acquire(t.Context(), req)
		}
		acquire(time.Second, "k-dead")
		w, err := s.Watch(tenure.WatchOptions{Expiry: "k"})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		acquire(time.Minute, "k1", "k2")
		told := ""
		for range 3 {
			e, err := w.Next(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			told += fmt.Sprintf(" %s %t", e.Record.Key, w.More())
			time.Sleep(2 * time.Second)
		}
		if told != " k1 true k2 false k-dead false" {
			t.Errorf("told%s", told)
		}
	})
}

// A watch takes any context, also one that can't be compared.
func TestAnyContext(t *testing.T) {
	s := holdertest.NewStore(nil)
	w, err := s.Watch(tenure.WatchOptions{Expiry: "k"})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	ctx := struct {
		context.Context
		values map[string]string
	}{Context: t.Context()}
	for _, key := range []string{"k1", "k2"} {
		s.Acquire(ctx, tenure.AcquireRequest{Owner: "o", Asks: []tenure.Ask{{Key: key, RequestID: "1", TTL: time.Minute}}})
		if e, err := w.Next(ctx); err != nil || e.Record.Key != key {
			t.Errorf("%+v, %v", e, err)
		}
	}
}

// Nothing stays in memory of tenures that have ended, however long their TTL was.
func TestEndedTenuresAreLetGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := holdertest.NewStore(nil)
		w, err := s.Watch(tenure.WatchOptions{Expiry: "k"})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		l := &listener{w, make(map[string]tenure.Event)}
		for i := range 10_000 {
			key := fmt.Sprint("k", i%2*i) // every other one comes again
			r := s.Acquire(t.Context(), tenure.AcquireRequest{Owner: "o", Asks: []tenure.Ask{{Key: key, RequestID: fmt.Sprint(i), TTL: time.Minute}}})[0]
			l.listen(t)
			s.Release(t.Context(), tenure.ReleaseRequest{Owner: "o", Endings: []tenure.Ending{{Key: key, Epoch: r.Grant.Record.Epoch}}})
			l.listen(t)
		}
		if n := expiry.Judges(w); n > 2000 {
			t.Errorf("%d tenures are remembered, and none stands", n)
		}
	})
}

// A watch judges nothing by records that are old: their renewals are missing.
func TestOldRecordsAreNotJudged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := holdertest.NewStore(nil)
		changes, err := s.Watch(tenure.WatchOptions{})
		if err != nil {
			t.Fatal(err)
		}
		var age atomic.Int64
		w := expiry.Watch(changes, tenure.MonotonicClock(), "k", records{s}, func() (time.Duration, bool) { return time.Duration(age.Load()), false })
		defer w.Close()
		s.Acquire(t.Context(), tenure.AcquireRequest{Owner: "o", Asks: []tenure.Ask{{Key: "k", RequestID: "1", TTL: time.Second}}})
		if e, err := w.Next(t.Context()); err != nil || e.Kind != tenure.EventGranted {
			t.Fatalf("%+v, %v", e, err)
		}
		age.Store(int64(2 * time.Second))
		start := time.Now()
		time.AfterFunc(time.Minute, func() { age.Store(0) })
		if e, err := w.Next(t.Context()); err != nil || e.Kind != tenure.EventExpired || time.Since(start) < time.Minute {
			t.Errorf("%v later it tells %+v, %v", time.Since(start), e, err)
		}
	})
}

type records struct{ *holdertest.Store }

func (r records) View(key string) tenure.View { return r.Get(key) }
