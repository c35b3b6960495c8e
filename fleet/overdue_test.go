package fleet_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
)

// overdueAtPlans is a cluster whose watches report a member as overdue while they deliver a
// proposed move. A node that follows a change of the leader can do that.
type overdueAtPlans struct {
	*link
	member string
}

func (c overdueAtPlans) Watch(o tenure.WatchOptions) (tenure.Watch, error) {
	w, err := c.link.Watch(o)
	return &overdueWatch{Watch: w, link: c.link, prefix: o.Expiry + c.member + "/"}, err
}

type overdueWatch struct {
	tenure.Watch
	link    *link
	prefix  string // of the member's keys
	pending []tenure.Event
}

func (w *overdueWatch) More() bool { return len(w.pending) > 0 || w.Watch.More() }

func (w *overdueWatch) Next(ctx context.Context) (tenure.Event, error) {
	if len(w.pending) > 0 {
		e := w.pending[0]
		w.pending = w.pending[1:]
		return e, nil
	}
	e, err := w.Watch.Next(ctx)
	if err != nil || !strings.Contains(e.Record.Key, "/plan/") {
		return e, err
	}
	page, err := w.link.List(ctx, tenure.Listing{Prefix: w.prefix})
	if err != nil {
		return e, err
	}
	report := func(kind tenure.EventKind) {
		for _, view := range page.Views {
			w.pending = append(w.pending, tenure.Event{Kind: kind, Record: view.Record})
		}
	}
	report(tenure.EventOverdue)
	w.pending = append(w.pending, e)
	report(tenure.EventRenewed)
	return w.Next(ctx)
}

func TestMoveThatIsProposedWhileAMemberIsOverdue(t *testing.T) {
	virtual(t, func(t *testing.T) {
		w := newWorld(t, 4)
		defer w.end()
		old := w.join("r1")
		time.Sleep(20 * time.Second)
		w.change = func(c *fleet.Config[*book]) { c.Cluster = overdueAtPlans{c.Cluster.(*link), "r2"} }
		w.join("r2")
		began := time.Now()
		old.leave()
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("the drain took %v", took)
		}
		if got := w.loads()["r2"]; got != 4 {
			t.Errorf("the target has %d tenants, want 4", got)
		}
	})
}
