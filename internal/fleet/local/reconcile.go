package local

import (
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// checksPerTTL is how often a replica checks its leases and the orphans.
const checksPerTTL = 3

// Changed acts on a change of a tenant's keys. The caller holds the lock, and calls
// Flush after the last change of a log entry.
func (s *Tenants[T]) Changed(t *state.Tenant) {
	s.notify(s.lookup(t.Name))
	s.reconcile(t)
}

// Flush starts the work that Changed has batched. The caller holds the lock.
func (s *Tenants[T]) Flush() {
	s.adopt()
	if s.Table.HasOrphans() {
		s.CheckOrphans()
	}
}

// ReconcileAll acts on the whole table. The caller holds the lock.
func (s *Tenants[T]) ReconcileAll() {
	for t := range s.Table.All() {
		if s.IsOpen(t.Name) || t.Planned() || s.isMe(t.Owner) {
			s.reconcile(t)
		}
	}
	s.adopt()
	s.CheckOrphans()
}

// reconcile starts what the table and the lease require for a tenant. It is safe to
// call at any time. The caller holds the lock.
func (s *Tenants[T]) reconcile(t *state.Tenant) {
	r := s.lookup(t.Name)
	switch p := r.tenancy; {
	case r.inTransit():
		if a := r.attempt; a != nil && !a.ready && s.obsolete(t, a) {
			a.abort()
		}
	case p != nil && p.lease.Err() != nil:
		p.cancel(p.lease.Err())
		s.close(r, Lost)
	case p != nil && t.Retired && !p.revived:
		s.close(r, Retired)
	case p != nil && s.taker(t, p) != nil:
		s.close(r, Move)
	case p != nil && p.opened.Err() != nil && p.lease.AssertHeld() == nil:
		s.close(r, Lost) // the lease has resumed, but what Open started has stopped
	case p != nil || !s.started || s.stopped():
	case s.isMe(t.Owner):
		s.noteGrant(t)
	default:
		if to, _ := t.Proposed(); s.isMe(to) && s.Table.Takes(to) && !t.Retired && (s.policy.permanent() || t.Served()) && s.canTake(t.Name) {
			s.start(t.Name, true, s.receive)
		}
	}
}

// obsolete reports whether an attempt to get a tenant has lost its purpose.
func (s *Tenants[T]) obsolete(t *state.Tenant, a *attempt) bool {
	switch {
	case s.Table.Vacates(s.Table.Peer(s.Me)) != "":
		return true
	case a.planned: // the owner has died, or another replica was faster
		return t.Epoch != a.epoch || t.Abandoned()
	}
	// Another replica was first, the owner is alive after all, or the planner has
	// granted the tenant to this replica.
	return t.Served() && t.Epoch > t.Over && (!s.isMe(t.Owner) || time.Since(t.Since) > s.Work.TTL/checksPerTTL)
}

// abortObsolete aborts every obsolete attempt. The caller holds the lock.
func (s *Tenants[T]) abortObsolete() {
	if s.present() == s.OpenCount() {
		return
	}
	for name, r := range s.records {
		if r.attempt != nil {
			s.reconcile(s.Table.Tenant(name))
		}
	}
}

// noteGrant handles a tenure in this replica's name that no attempt is waiting for.
// The planner has acquired it, or the previous owner released it after the attempt
// had ended. The caller holds the lock.
func (s *Tenants[T]) noteGrant(t *state.Tenant) {
	switch {
	case t.Epoch <= t.Over:
	case s.policy.permanent() && s.Table.Vacates(t.Owner) == "" && !t.Retired && !slices.Contains(t.Barred, t.Owner):
		s.granted = append(s.granted, tenure.Tenure{Key: s.keys.Tenant(t.Name), Epoch: t.Epoch})
	default:
		s.giveBack(t)
	}
}

// checkLeases regularly finds lost leases, and grants that nothing has adopted.
func (s *Tenants[T]) checkLeases() {
	every := s.Work.TTL / checksPerTTL
	for task.Sleep(s.Work.Life, every); !s.stopped(); task.Sleep(s.Work.Life, every) {
		s.Mu.Lock()
		for name, r := range s.records {
			if r.tenancy != nil && r.tenancy.opened.Err() != nil { // its gate has closed
				s.reconcile(s.Table.Tenant(name))
			}
		}
		for _, t := range s.Table.Peer(s.Me).Tenants {
			if t.Taker != nil || !s.IsOpen(t.Name) {
				s.reconcile(t)
			}
		}
		s.adopt()
		s.Mu.Unlock()
	}
}
