package seats

import (
	"context"
	"sync/atomic"
	"time"
)

const (
	// urgentReads is how often a replica without a leader, or with a disputed record, reads the record.
	urgentReads = time.Second
	// slowReadTimeout is about half of the default permit. Slower reads cannot keep a gate open.
	slowReadTimeout = 13 * time.Second
)

// A readLoop reads the record, and so extends the replica's permit. It gives up on each read
// quickly, because a connection that hung during an outage may recover much later than a new one.
// A store that is only slow gets a second read with more time, in parallel.
type readLoop struct {
	life  *lifetime
	store *recordStore
	conn  *connection

	began   time.Time
	patient atomic.Bool // the read with more time is running
}

func (l *readLoop) run(ctx context.Context) {
	for ctx.Err() == nil {
		l.step(ctx)
		l.life.rhythm.await(ctx, l.began.Add(readInterval))
	}
}

func (l *readLoop) step(ctx context.Context) {
	interval := readInterval
	if _, connected := l.conn.seats(); !connected || l.store.disputed() {
		interval = urgentReads
	}
	if time.Since(l.began) < interval-tick/2 {
		return
	}
	l.began = time.Now()
	_, err := l.store.readWithin(ctx, readInterval)
	if err != nil || !l.store.watched().since.Before(l.began) { // the record has changed
		l.life.rhythm.stir()
	}
	if err == nil || l.patient.Swap(true) {
		return
	}
	l.life.start(func(ctx context.Context) {
		defer l.patient.Store(false)
		began := time.Now()
		if _, err := l.store.readWithin(ctx, slowReadTimeout); err != nil && ctx.Err() == nil {
			l.store.noteFailure(began, err)
		}
	})
}
