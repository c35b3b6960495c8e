package machine

import (
	"context"

	"example.com/tenure"
	"example.com/tenure/fsm"
)

// scanSlots is how many records a listing reads before it releases the lock.
const scanSlots = 1 << 12

// List returns a page of the records as this node sees them, each as it was at
// one instant of the call.
func (m *Machine) List(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	scan := fsm.Scan{Prefix: l.Prefix, Owner: l.Owner, Cursor: l.Cursor, Limit: l.Limit}
	for {
		if page, done := m.listPart(&scan); done {
			return page, nil
		}
		if err := ctx.Err(); err != nil {
			return tenure.Page{}, &tenure.UnavailableError{Reason: "the listing was interrupted", Err: err}
		}
	}
}

func (m *Machine) listPart(scan *fsm.Scan) (page tenure.Page, done bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if !m.state.Scan(scan, scanSlots) {
		return page, false
	}
	found, next := scan.Page()
	page = tenure.Page{Views: make([]tenure.View, len(found)), Cursor: next}
	for i := range found {
		page.Views[i] = m.view(found[i])
	}
	return page, true
}
