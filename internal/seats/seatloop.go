package seats

import (
	"cmp"
	"context"
	"crypto/rand"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/seats/view"
)

// A seatLoop takes, renews and releases the replica's seat. It never waits for the disk.
type seatLoop struct {
	cfg   *Config
	log   *logqueue.Logger
	life  *lifetime
	view  *view.View
	local *localNode
	conn  *connection

	granted   seatTable // granted are the replica's own grants, which the client's copy may not show yet.
	last      seatTable
	changed   [maxCount]time.Time
	renewed   time.Time
	lastState nodeState
	since     time.Time // Since this time, the replica has been in lastState with a seat and a leader.
	lapses    int
	lapsed    time.Time // lapsed is when the replica last had a lapse or was disconnected.
}

func (l *seatLoop) step(ctx context.Context) {
	now := l.observe()
	ttl := min(seatTTL, cmp.Or(now.self.largestTTL, seatTTL))
	ctx, cancel := context.WithTimeout(ctx, seatTTL/2)
	defer cancel()
	switch move, number := now.next(); move {
	case keep:
		l.renew(ctx, number, ttl)
	case take:
		ask := tenure.Ask{Key: l.conn.keys[number], RequestID: rand.Text(), TTL: ttl}
		l.noteGrant(number, l.conn.client.Acquire(ctx, tenure.AcquireRequest{Owner: now.self.owner(), Asks: []tenure.Ask{ask}}))
		l.observe() // Publish the grant now, so that a restarted voter is ready before the next tick.
	case displace:
		l.noteGrant(number, l.release(ctx, number, tenure.Successor{Owner: now.self.owner(), RequestID: rand.Text(), TTL: ttl}))
	case resign:
		l.log.Warn("giving up the voter seat, because this replica's node does not vote; check that the voters can reach it", "addr", now.self.addr)
		l.lapse()
		l.release(ctx, number, tenure.Successor{})
	case leave:
		l.release(ctx, number, tenure.Successor{})
	}
}

// observe collects the inputs of the next decision, and records how long each condition has lasted.
func (l *seatLoop) observe() seating {
	now := seating{want: l.cfg.Count, state: l.local.state(), leaving: l.life.leavingFor() > 0, running: time.Since(l.life.opened)}
	now.table, now.connected = l.conn.seats()
	now.unreached = !l.conn.reached.Load()
	now.self = occupant{id: l.local.id(), addr: l.cfg.Node.Advertise, domain: l.cfg.Domain, largestTTL: largestTTL(l.view.Lineage())}
	for i := range now.table {
		if l.granted[i].epoch > now.table[i].epoch {
			now.table[i] = l.granted[i]
		} else {
			l.granted[i] = seat{}
		}
		if now.table[i] != l.last[i] || !now.connected || l.changed[i].IsZero() {
			l.changed[i] = time.Now()
		}
		now.unchanged[i] = time.Since(l.changed[i])
	}
	l.last = now.table
	seated := len(now.own()) > 0
	l.conn.vacated.Store(now.leaving && !seated)
	wasSeated := l.conn.seated.Swap(seated)
	if wasSeated && !seated && time.Since(l.renewed) >= seatTTL {
		l.lapse()
	}
	if !wasSeated || !now.connected || now.state != l.lastState {
		l.lastState = now.state
		l.since = time.Now()
	}
	if !now.connected {
		l.lapsed = time.Now()
	} else if time.Since(l.lapsed) > lapseMemory {
		l.lapses = 0
	}
	now.stuck = time.Since(l.since)
	now.lapses = l.lapses
	return now
}

func (l *seatLoop) lapse() {
	l.lapses = min(l.lapses+1, maxLapses)
	l.lapsed = time.Now()
}

func (l *seatLoop) renew(ctx context.Context, number int, ttl time.Duration) {
	// All voters renew at the multiples of one period, so that they share their wakeups.
	period := (ttl / renewalsPerTTL).Truncate(tick) + tick
	if now := time.Now(); now.Sub(l.renewed) <= now.Sub(now.Truncate(period)) {
		return
	}
	renewal := tenure.Renewal{Key: l.conn.keys[number], Epoch: l.last[number].epoch, TTL: ttl}
	l.noteGrant(number, l.conn.client.Renew(ctx, tenure.RenewRequest{Owner: l.last[number].owner(), Renewals: []tenure.Renewal{renewal}}))
}

func (l *seatLoop) release(ctx context.Context, number int, to tenure.Successor) []tenure.Result {
	ending := tenure.Ending{Key: l.conn.keys[number], Epoch: l.last[number].epoch, Successor: to}
	return l.conn.client.Release(ctx, tenure.ReleaseRequest{Owner: l.last[number].owner(), Endings: []tenure.Ending{ending}})
}

// noteGrant remembers a grant. After any other outcome, the client's copy shows what happened.
func (l *seatLoop) noteGrant(number int, results []tenure.Result) {
	if results[0].Err != nil {
		l.log.Debug("a request for a voter seat failed", "error", results[0].Err)
		return
	}
	granted := results[0].Grant.Record
	l.granted[number] = seat{occupant: parseOccupant(granted.Owner), epoch: granted.Epoch, held: true}
	l.renewed = time.Now()
}
