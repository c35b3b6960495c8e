package holder

import (
	"cmp"
	"container/list"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
)

const (
	// waitPeriod is the time between two checks of the running acquires, and the age from which one is long.
	waitPeriod = 10 * time.Second
	// probeTimeout outlasts an election.
	probeTimeout = 5 * time.Second
	// firstQueueReport is how long an acquire waits for a held key before that is logged.
	firstQueueReport = time.Minute
	// reportsPerCheck limits the lines of each level.
	reportsPerCheck = 5
)

// waits are the running calls that acquire keys. The keeper checks them together, so that a call
// needs no timer or goroutine. They are guarded by the holder's lock.
type waits struct {
	logged   bool          // without a logger, nothing needs the requests of a check
	calls    list.List     // of *wait, oldest first
	checkAt  time.Duration // 0 if no check is scheduled
	checking bool
}

// A wait is one such call.
type wait struct {
	subject
	since   time.Duration
	queues  bool
	silent  bool // it waits for a slot on behalf of other calls, which are logged
	ended   atomic.Bool
	failure atomic.Pointer[failure] // the latest one

	queued, blocked reportSchedule // used only by the running check
}

// A failure is the result of an attempt that got no response.
type failure struct {
	err error
	at  time.Duration
}

// Calls with the same subject share their log lines.
type subject struct {
	key   string // the first one of a batch
	brief bool
}

// A reportSchedule doubles the interval between reports. Its first report is due immediately.
type reportSchedule struct{ next, interval time.Duration }

// advance reports whether a report is due, and then schedules the next one.
func (s *reportSchedule) advance(waited time.Duration) bool {
	if waited < s.next {
		return false
	}
	s.interval = max(2*s.interval, time.Minute)
	s.next = waited + s.interval
	return true
}

// beginWait registers a call until end is called.
func (h *Holder) beginWait(w *wait) (end func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	entry := h.waits.calls.PushBack(w)
	if h.waits.checkAt == 0 {
		h.waits.checkAt = w.since + waitPeriod
		h.nudge()
	}
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.waits.calls.Remove(entry)
		w.ended.Store(true)
	}
}

// checkWaits starts a check if one is due, and schedules the next. It is called with the lock held.
func (h *Holder) checkWaits(now time.Duration) {
	if now < h.waits.checkAt {
		return
	}
	h.waits.checkAt = 0
	if h.waits.calls.Len() > 0 {
		h.waits.checkAt = now + waitPeriod
	}
	long := h.waits.long(now)
	if len(long) == 0 || h.waits.checking || !h.waits.logged {
		return
	}
	h.waits.checking = true
	renewing := len(h.leases) > 0 && !h.troubled
	h.running.Go(func() {
		h.reportWaits(long, now, renewing)
		h.mu.Lock()
		defer h.mu.Unlock()
		h.waits.checking = false
	})
}

// long returns the oldest long call of each subject.
func (ws *waits) long(now time.Duration) (long []*wait) {
	seen := make(map[subject]bool)
	for entry := ws.calls.Front(); entry != nil; entry = entry.Next() {
		w := entry.Value.(*wait)
		if now-w.since >= waitPeriod && !w.silent && !seen[w.subject] {
			seen[w.subject] = true
			long = append(long, w)
		}
	}
	return long
}

// reportWaits logs the calls whose report is due. A store retries inside one attempt, so only
// another request, such as a renewal, distinguishes an outage from a wait in the queue.
func (h *Holder) reportWaits(long []*wait, now time.Duration, renewing bool) {
	var outage error
	if !renewing {
		_, outage = h.probe(long[0].key)
	}
	due := make(map[hclog.Level]int)
	for _, w := range long {
		cause := outage
		// After an older failure, the next attempt is waiting in the queue.
		if f := w.failure.Load(); f != nil && (!w.queues || now-f.at <= longestBackoff) {
			cause = cmp.Or(outage, f.err)
		}
		level := w.nextReport(now-w.since, cause)
		due[level]++
		if level != hclog.Off && level >= h.log.GetLevel() && due[level] <= reportsPerCheck && h.life.Err() == nil {
			h.logWait(w, level, cause)
		}
	}
	if omitted := due[hclog.Warn] - reportsPerCheck; omitted > 0 && h.life.Err() == nil {
		h.log.Warn("still waiting for more keys", "keys", omitted)
		h.sleep(h.life, time.Minute) // no other check starts meanwhile
	}
}

// nextReport returns the level of the report that is due, or hclog.Off. cause is nil if the cluster responds.
func (w *wait) nextReport(waited time.Duration, cause error) hclog.Level {
	if cause == nil {
		w.blocked = reportSchedule{}
	}
	switch {
	case w.ended.Load(): // during the probe
		return hclog.Off
	case cause != nil && w.blocked.advance(waited):
		return hclog.Warn
	case cause != nil || waited < firstQueueReport || !w.queued.advance(waited):
		return hclog.Off
	case w.brief:
		return hclog.Warn
	}
	return hclog.Info // a standby waits for as long as the owner is healthy
}

func (h *Holder) logWait(w *wait, level hclog.Level, cause error) {
	waited := (h.clock.Now() - w.since).Round(time.Second)
	if cause != nil {
		h.log.Log(level, "still waiting for the cluster", "key", w.key, "waited", waited, "error", cause)
		return
	}
	record, _ := h.probe(w.key) // the next check reports an outage
	if !record.Held {
		record = tenure.Record{Owner: "unknown"} // for example, a tenure from before a restore
	}
	h.log.Log(level, "still waiting for a held key", "key", w.key, "waited", waited, "owner", record.Owner, "epoch", record.Epoch)
}

// A reader is a node, a client, or a wrapper that has kept their Get.
type reader interface {
	Get(ctx context.Context, key string) (tenure.View, error)
}

// probe returns the key's record, or the reason why the store does not respond.
func (h *Holder) probe(key string) (tenure.Record, error) {
	ctx, cancel := context.WithTimeout(h.life, probeTimeout)
	defer cancel()
	if store, ok := h.store.(reader); ok {
		view, err := store.Get(ctx, key)
		return view.Record, err
	}
	// A tenure.Store has no reads. No tenure has this request id, so the release changes
	// nothing, and its refusal contains the record.
	request := tenure.ReleaseRequest{Owner: h.owner, Endings: []tenure.Ending{{Key: key, RequestID: newRequestID()}}}
	err := resultAt(h.store.Release(ctx, request), 0).Err
	var lost *tenure.LostError
	if errors.As(err, &lost) {
		return lost.Record, nil
	}
	return tenure.Record{}, err
}
