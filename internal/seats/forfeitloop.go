package seats

import (
	"context"
	"slices"
	"time"

	"example.com/tenure/internal/httpapi"
)

// forfeitAfter is how long a replica keeps its leases without a permit while another replica has one.
// The replicas do not all notice the end of a shared outage at the same time.
const forfeitAfter = 10 * time.Second

// A forfeitLoop makes the replica's holders release their leases if only this replica has lost the
// store. In a shared outage they keep renewing, because a waiting replica would get an expired key.
type forfeitLoop struct {
	peers *surveyor
	store *recordStore
	conn  *connection

	checked  time.Time
	notAlone time.Time // notAlone is when alone last returned false.
}

func (l *forfeitLoop) step(ctx context.Context) {
	if time.Since(l.checked) < readInterval {
		return
	}
	l.checked = time.Now()
	if !l.alone(ctx) {
		l.notAlone = time.Now()
	}
	l.store.permits.SetForfeited(l.checked.Sub(l.notAlone) >= forfeitAfter)
}

// alone reports whether this replica has lost the store, while another one of its cluster has a permit.
func (l *forfeitLoop) alone(ctx context.Context) bool {
	if _, connected := l.conn.seats(); !connected || l.store.checkPermit() == nil {
		return false
	}
	cluster := l.peers.view.Lineage().ClusterID
	return slices.ContainsFunc(l.peers.survey(ctx, searchSample).replicas, func(s httpapi.Status) bool {
		return s.Seats.ClusterID == cluster && s.Seats.Recorded == cluster && s.Seats.Connected && hasPermit(s)
	})
}

// hasPermit reports whether another replica has a permit. Release 0.8.0 does not report its permit, but it
// reports a failure of the store in Problem, so an empty Problem counts as a permit.
func hasPermit(s httpapi.Status) bool {
	return s.Seats.Permitted || s.Seats.Permits && s.Seats.Problem == ""
}
