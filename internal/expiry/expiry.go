// Package expiry adds to a watch what no log entry says: that a tenure is
// overdue, has expired, or was renewed after all, as whoever serves the watch
// judges. It looks at a record when that could have become so, and a few times
// a TTL for renewals.
package expiry

import (
	"container/heap"
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"example.com/tenure"
)

const (
	// overdue is the part of its TTL that a tenure has left when two renewals,
	// which come at a third of it each, have not.
	overdue = 0.3
	// lookings is how many times a TTL a tenure that was told of is looked at, to
	// see whether it was renewed.
	lookings = 10
	// often is the least time between two looks at a tenure.
	often = 10 * time.Millisecond
	// mostAge is how old the records may be that are judged, and waitForNews how long a
	// watch waits for newer ones.
	mostAge     = time.Second
	waitForNews = 200 * time.Millisecond
	// fewLooks is how many looks at tenures that have ended are no burden.
	fewLooks = 1000
	// never is when to look while there is nothing to look at.
	never = time.Duration(math.MaxInt64)
)

// Records are what a watch is about, as its server judges them.
type Records interface {
	List(ctx context.Context, l tenure.Listing) (tenure.Page, error)
	View(key string) tenure.View
}

// Age tells how old the records may be, or something negative: who hears of no renewals would
// find that all have expired. While their server is learning from others for how long they have
// seen each grant, a tenure may turn out to expire sooner than it seemed.
type Age func() (age time.Duration, learning bool)

// Watch returns a watch that sees what w sees and, of the keys that start with
// prefix, which tenures are overdue, expired or renewed after that. w has to see
// these keys. The clock is the one that judges.
func Watch(w tenure.Watch, clock tenure.Clock, prefix string, records Records, age Age) tenure.Watch {
	return &watch{Watch: w, clock: clock, prefix: prefix, records: records, age: age}
}

type watch struct {
	tenure.Watch
	clock   tenure.Clock
	prefix  string
	records Records
	age     Age

	blind   time.Duration     // until then nothing is judged: the records are old
	told    map[string]judged // by key, of all tenures; nil if they have to be listed
	looks   agenda
	alarm   atomic.Pointer[alarm]
	pending []tenure.Event
	judges  atomic.Int64
}

// Judges returns how many tenures a watch remembers that Watch returned, and 0 as long as
// it has looked at none. It may be called concurrently with the others.
func Judges(w tenure.Watch) int {
	if w, ok := w.(*watch); ok {
		return int(w.judges.Load())
	}
	return 0
}

// A judged is the last that was told of a tenure.
type judged struct {
	epoch uint64
	kind  tenure.EventKind // 0 if nothing was
	at    time.Duration    // when to look again
}

// An agenda has the times at which tenures are to be looked at, the next one first:
// a heap. A tenure that was put in again has an older time there, too, which counts
// no more.
type agenda []look

type look struct {
	at  time.Duration
	key string
}

// Len, Less, Swap, Push and Pop implement [heap.Interface].
func (a agenda) Len() int           { return len(a) }
func (a agenda) Less(i, j int) bool { return a[i].at < a[j].at }
func (a agenda) Swap(i, j int)      { a[i], a[j] = a[j], a[i] }
func (a *agenda) Push(l any)        { *a = append(*a, l.(look)) }
func (a *agenda) Pop() any {
	last := (*a)[len(*a)-1]
	(*a)[len(*a)-1] = look{}
	*a = (*a)[:len(*a)-1]
	return last
}

// plan has a tenure looked at.
func (w *watch) plan(key string, j judged) {
	w.told[key] = j
	heap.Push(&w.looks, look{j.at, key})
}

// next returns when to look at something. A log entry's changes are not torn apart by
// a judgement: who resumes after the index of one change would miss the others.
func (w *watch) next() time.Duration {
	switch {
	case w.More():
		return never
	case w.told == nil:
		return 0
	case len(w.looks) == 0:
		return never
	}
	return max(w.looks[0].at, w.blind)
}

// Next returns the judgements that are due, and else the next change.
func (w *watch) Next(ctx context.Context) (tenure.Event, error) {
	for {
		if len(w.pending) == 0 && w.clock.Now() >= w.next() {
			if err := w.look(ctx); err != nil {
				return tenure.Event{}, err
			}
		}
		if len(w.pending) > 0 {
			e := w.pending[0]
			w.pending = w.pending[1:]
			return e, nil
		}
		e, err := w.change(ctx)
		if ctx.Err() == nil && errors.Is(err, context.Canceled) {
			continue // it is time to look
		}
		if err == nil {
			w.note(e)
		}
		return e, err
	}
}

// An alarm is a context that ends when it is time to look. It serves for many
// changes: to make one takes longer than to read a change.
type alarm struct {
	context.Context
	of   <-chan struct{} // the caller's Done: not every context can be compared
	at   time.Duration
	stop func()
}

func (w *watch) setAlarm(of context.Context, at time.Duration) *alarm {
	ctx, cancel := context.WithCancel(of)
	if at == never {
		return &alarm{ctx, of.Done(), at, cancel}
	}
	timer := w.clock.AfterFunc(max(at-w.clock.Now(), time.Microsecond), cancel)
	return &alarm{ctx, of.Done(), at, func() { timer.Stop(); cancel() }}
}

// change waits for the next change, until it is time to look.
func (w *watch) change(ctx context.Context) (tenure.Event, error) {
	a := w.alarm.Load()
	if at := w.next(); a == nil || a.of != ctx.Done() || a.at != at || a.Err() != nil {
		a = w.setAlarm(ctx, at)
		if before := w.alarm.Swap(a); before != nil {
			before.stop()
		}
	}
	e, err := w.Watch.Next(a)
	if now := w.clock.Now(); now-a.at > mostAge { // the process stood still, and has yet to find out how old the records are
		w.blind = now + mostAge
	}
	if err != nil {
		w.disarm()
	}
	return e, err
}

func (w *watch) disarm() {
	if a := w.alarm.Swap(nil); a != nil {
		a.stop()
	}
}

// Close ends the watch.
func (w *watch) Close() {
	w.Watch.Close()
	w.disarm()
}

// note takes in which tenures there are.
func (w *watch) note(e tenure.Event) {
	switch {
	case e.Kind == tenure.EventMissed:
		w.told = nil
	case e.Kind == tenure.EventReleased:
		delete(w.told, e.Record.Key)
	case strings.HasPrefix(e.Record.Key, w.prefix):
		// After a forget, too: who hears of it knows of no judgement before it.
		w.plan(e.Record.Key, judged{epoch: e.Record.Epoch})
	}
}

// look judges the tenures for which it is time.
func (w *watch) look(ctx context.Context) error {
	defer func() { w.judges.Store(int64(max(len(w.told), len(w.looks), 1))) }()
	if w.told == nil {
		if err := w.list(ctx); err != nil {
			return err
		}
	}
	age, learning := w.age()
	if age < 0 || age > mostAge {
		w.blind = w.clock.Now() + waitForNews
		return nil
	}
	for start := w.clock.Now(); len(w.looks) > 0 && w.looks[0].at <= start; {
		due := heap.Pop(&w.looks).(look)
		key, before := due.key, w.told[due.key]
		if before.epoch == 0 || before.at != due.at {
			continue
		}
		v := w.records.View(key)
		if !v.Record.Held {
			delete(w.told, key)
			continue
		}
		if before.epoch != v.Record.Epoch {
			before = judged{epoch: v.Record.Epoch}
		}
		now, again := judge(v, before)
		if now.kind != before.kind && now.kind != 0 {
			w.pending = append(w.pending, tenure.Event{Kind: now.kind, Record: v.Record})
		}
		if learning {
			again = min(again, mostAge)
		}
		now.at = start + max(again, often)
		w.plan(key, now)
	}
	if len(w.looks) > 2*len(w.told)+fewLooks {
		w.looks = slices.DeleteFunc(w.looks, func(l look) bool { return w.told[l.key].at != l.at })
		heap.Init(&w.looks)
	}
	return nil
}

func (w *watch) list(ctx context.Context) error {
	w.told, w.looks = make(map[string]judged), nil
	for cursor, more := "", true; more; more = cursor != "" {
		page, err := w.records.List(ctx, tenure.Listing{Prefix: w.prefix, Limit: tenure.MaxListing, Cursor: cursor})
		if err != nil {
			w.told = nil
			return err
		}
		for i := range page.Views {
			if r := &page.Views[i].Record; r.Held {
				w.plan(r.Key, judged{epoch: r.Epoch})
			}
		}
		cursor = page.Cursor
	}
	return nil
}

// judge returns what is to be said of a tenure that stands, and when to look
// again.
func judge(v tenure.View, before judged) (now judged, again time.Duration) {
	now = judged{epoch: v.Record.Epoch}
	left := v.Remaining - time.Duration(overdue*float64(v.TTL))
	switch {
	case v.Expired:
		now.kind = tenure.EventExpired
		return now, v.TTL / lookings
	case left <= 0:
		now.kind = tenure.EventOverdue
		return now, min(v.Remaining, v.TTL/lookings)
	case before.kind != 0:
		now.kind = tenure.EventRenewed
	}
	return now, left
}
