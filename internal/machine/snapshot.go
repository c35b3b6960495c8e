package machine

import (
	"fmt"
	"io"

	"example.com/tenure/fsm"
)

// Copy returns the state as it is now, at the cost of a few page pointers. The
// caller releases it. It fails once nothing can be applied any more: a state that
// may be half changed must not reach the disk.
func (m *Machine) Copy() (*fsm.Snapshot, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed != nil {
		return nil, m.failed
	}
	return m.state.Snapshot(), nil
}

// Restore replaces the state by a snapshot's. Every standing tenure counts from
// now, unless others know that its newest grant is older.
func (m *Machine) Restore(source io.ReadCloser) (err error) {
	defer source.Close()
	// Raft would go on: with an older snapshot, or with nothing at all.
	defer func() {
		if err != nil {
			m.cfg.Fail(err)
		}
	}()
	state, err := fsm.Restore(source, m.seed)
	if err != nil {
		return fmt.Errorf("restoring a snapshot: %w", err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed != nil {
		return m.failed
	}
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("restoring a snapshot: invariant violated: %v", p)
			m.failed = err
		}
	}()
	now := m.cfg.Clock.Now()
	m.state, m.observed, m.since, m.marker, m.history = state, observed{}, now, now, history{}
	state.Each(func(l fsm.Lookup) bool {
		m.observed.set(l.Number.Slot, sighting{epoch: l.Record.Epoch, index: l.GrantIndex, ttl: l.TTL, at: now})
		return true
	})
	m.cfg.Ring.Reset(state.Index())
	if m.cfg.OnRestore != nil {
		m.cfg.OnRestore(state.Index())
	}
	m.applied.Store(state.Index()) // last: a watch that has not heard of it yet must not say that it is up to date
	m.arrive()
	return nil
}
