package seats

import (
	"context"
	"time"

	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/logqueue"
)

const (
	// A replica reports its read of the record as overdue when the last successful one began lateRead ago.
	lateRead = readInterval + time.Second
	// transferAfter is longer, so that all voters already report an outage that they share with the leader.
	transferAfter = 5 * time.Second
)

// A transferLoop moves the leadership away from a replica that cannot read the record. That replica's
// horizon runs out, which would stop the callers of the whole cluster. Safety does not depend on the transfer.
type transferLoop struct {
	log   *logqueue.Logger
	peers *surveyor
	store *recordStore
	local *localNode
}

func (l *transferLoop) step(ctx context.Context) {
	if !l.due() {
		return
	}
	sleep(ctx, urgentReads) // A leader that has only just started is about to bind the store.
	if !l.due() {
		return
	}
	if heir := l.heir(ctx); heir != "" {
		l.transfer(ctx, heir)
	}
}

func (l *transferLoop) due() bool { return !l.store.confirmedWithin(transferAfter) && l.local.leads() }

// heir returns the ID of another voter that can grant, or "".
func (l *transferLoop) heir(ctx context.Context) string {
	for _, m := range l.local.node().Status().Members {
		if !m.Voter || m.Leader || !m.Reachable {
			continue
		}
		s, err := l.peers.statusAt(ctx, m.Addr, &visit{timeout: time.Second})
		if err == nil && s.Seats != nil && l.canGrant(s) {
			return m.ID
		}
	}
	return ""
}

// canGrant accepts a voter without automatic recovery only in place of a leader on the wrong store. Such a
// voter checks no horizon, so it must not get the leadership whenever the store is unreachable.
func (l *transferLoop) canGrant(s httpapi.Status) bool {
	if !s.Seats.AutoRecover {
		return !l.store.bound.Load()
	}
	return hasPermit(s) && !s.Seats.ReadLate
}

func (l *transferLoop) transfer(ctx context.Context, id string) {
	l.log.Warn("transferring the leadership because the store has not confirmed this replica's cluster", "to", id)
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if err := l.local.node().Transfer(ctx, id); err != nil && l.local.leads() {
		l.log.Warn("cannot transfer the leadership", "to", id, "error", err)
	}
}
