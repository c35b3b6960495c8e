package machine

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/watch"
)

// A page takes a look at every record. So only a few are made at a time, to leave the
// processor to the leases, and all who wait for the same one share it: when a node dies,
// its clients list the same keys at another one, side by side.

// scanSlots is how many slots a listing looks at before it lets others at the
// state: a fraction of a millisecond.
const scanSlots = 1 << 14

// listings are the pages that wait for their turn.
type listings struct {
	turns chan struct{} // has a token for each that is made

	mu    sync.Mutex
	await map[tenure.Listing]*shared
}

// shared is a page for all who wait for it.
type shared struct {
	made chan struct{} // closed when the others are set
	page tenure.Page
	err  error // of the one who was to make it, and gave up
}

// List returns a page of the records as this node sees them, each as it was at
// one instant of the call. It waits for its turn until ctx ends.
func (m *Machine) List(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	for {
		m.lists.mu.Lock()
		s, others := m.lists.await[l]
		if !others {
			s = &shared{made: make(chan struct{})}
			m.lists.await[l] = s
		}
		m.lists.mu.Unlock()
		if !others {
			s.page, s.err = m.list(ctx, l)
			page := s.copy()
			close(s.made)
			return page, s.err
		}
		select {
		case <-s.made:
		case <-ctx.Done():
			return tenure.Page{}, m.lists.busy(ctx)
		}
		if s.err == nil {
			return s.copy(), nil
		}
	}
}

// copy returns the page for one caller, who may change it.
func (s *shared) copy() tenure.Page {
	return tenure.Page{Views: slices.Clone(s.page.Views), Cursor: s.page.Cursor}
}

func (l *listings) busy(ctx context.Context) error {
	return &tenure.UnavailableError{Reason: fmt.Sprintf("this node runs at most %d listings at a time, and others came first: try another node, or later", cap(l.turns)), Err: ctx.Err()}
}

// list makes a page when it is its turn. From then on nobody shares it any more: he may
// have been told of something that is newer than what it has looked at.
func (m *Machine) list(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	begin := func() {
		m.lists.mu.Lock()
		defer m.lists.mu.Unlock()
		delete(m.lists.await, l)
	}
	select {
	case m.lists.turns <- struct{}{}:
		defer func() { <-m.lists.turns }()
		begin()
	case <-ctx.Done():
		begin()
		return tenure.Page{}, m.lists.busy(ctx)
	}
	var of *fsm.State
	var scan fsm.Scan
	var news watch.News
	for {
		m.mu.RLock()
		// A key that changed since the last part may have moved to a slot that was looked at before. The
		// scan begins anew when it is not known which did: after a snapshot, or more than the ring keeps.
		if of != m.state || !news.Keys(func(key string) { of.Meet(&scan, key) }) {
			of, scan = m.state, fsm.Scan{Prefix: l.Prefix, Owner: l.Owner, Cursor: l.Cursor, Limit: l.Limit}
		}
		if of.Scan(&scan, scanSlots) {
			break
		}
		news = m.cfg.Ring.News()
		m.mu.RUnlock()
		if ctx.Err() != nil {
			return tenure.Page{}, &tenure.UnavailableError{Reason: "the listing was not done", Err: ctx.Err()}
		}
	}
	defer m.mu.RUnlock()
	found, next := scan.Page()
	page := tenure.Page{Views: make([]tenure.View, len(found)), Cursor: next}
	for i := range found {
		page.Views[i] = m.view(found[i])
	}
	return page, nil
}
