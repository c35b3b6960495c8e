package seats

import (
	"context"
	"time"

	"example.com/tenure/internal/logqueue"
)

const (
	// A replica reports its read of the record as overdue when the last successful one began lateRead ago.
	lateRead = readInterval + time.Second
	// transferAfter is longer, so that all voters already report an outage that they share with the leader.
	transferAfter = 2 * lateRead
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
	if l.store.confirmedWithin(transferAfter) || !l.local.leads() {
		return
	}
	if heir := l.readingVoter(ctx); heir != "" {
		l.transfer(ctx, heir)
	}
	sleep(ctx, urgentReads)
}

// readingVoter returns the ID of another voter that has recently read the record, or "".
func (l *transferLoop) readingVoter(ctx context.Context) string {
	for _, m := range l.local.node().Status().Members {
		if !m.Voter || m.Leader || !m.Reachable {
			continue
		}
		s, err := l.peers.statusAt(ctx, m.Addr, &visit{timeout: time.Second})
		if err == nil && s.Seats != nil && hasPermit(s) && !s.Seats.ReadLate {
			return m.ID
		}
	}
	return ""
}

func (l *transferLoop) transfer(ctx context.Context, id string) {
	l.log.Warn("transferring the leadership because this replica cannot read the store", "to", id)
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if err := l.local.node().Transfer(ctx, id); err != nil && l.local.leads() {
		l.log.Warn("cannot transfer the leadership", "to", id, "error", err)
	}
}
