package fsm

import "example.com/tenure"

// This file decides when a record is dropped.
//
// A record holds two facts. Its epoch can be replaced by any higher number, so
// globals.spent covers all dropped records. Its forgotten epoch is replaced by the
// floor, and must be exact for a key with stored data: a higher value kills live
// copies and a lower one revives dead copies.

// FloorState returns [tenure.FloorMoving], [tenure.FloorStopped] or
// [tenure.FloorPinned], or "" before the bootstrap.
func (s *State) FloorState() string {
	switch {
	case s.clusterID == "":
		return ""
	case s.pinned:
		return tenure.FloorPinned
	case s.frozen:
		return tenure.FloorStopped
	}
	return tenure.FloorMoving
}

// mode returns the mode that an acquire asks for.
func (c *item) mode() mode {
	switch {
	case c.unrecorded:
		return modeOneOff | modeUnrecorded
	case c.oneOff || c.discard:
		return modeOneOff
	}
	return 0
}

// floorFor returns the forgotten epoch that an acquire gets for a key without a
// record.
func (s *State) floorFor(c *item) uint64 {
	if c.unrecorded {
		return 0
	}
	return s.floor
}

// transient reports whether a record exists only for its one-off tenure.
func (s *State) transient(slot uint32) bool {
	return s.grant(slot).mode.oneOff() && s.row(slot).forgotten <= s.floor
}

// inherited returns the forgotten epoch and the mode that an acquire gets for a key
// with a record.
func (s *State) inherited(slot uint32, c *item) (forgotten uint64, m mode) {
	forgotten = s.row(slot).forgotten
	switch {
	case s.transient(slot):
		return min(forgotten, s.floorFor(c)), c.mode()
	case c.discard || s.version < version2:
		return forgotten, c.mode()
	}
	return forgotten, c.mode() &^ modeOneOff
}

// vacate ends the tenure that stands in a slot.
func (s *State) vacate(slot uint32, r *Result) {
	transient := s.transient(slot)
	if s.version < version2 && s.grant(slot).mode.oneOff() {
		s.forgetCopies(slot)
	}
	s.end(slot, r)
	switch {
	case transient:
		s.spend(slot)
	case !s.frozen:
		s.settle(slot)
	}
}

// end frees a slot's key and reports the release.
func (s *State) end(slot uint32, r *Result) {
	s.setGrant(slot, grant{})
	r.Code, r.Number = Released, s.number(slot)
	s.report(slot, r)
}

// spend drops the record of a free slot without moving the floor.
func (s *State) spend(slot uint32) {
	s.spent = max(s.spent, s.row(slot).epoch)
	s.drop(slot)
}

// settle drops the record of a free slot if all that it knows is forgotten:
// the floor then says the same of the key.
func (s *State) settle(slot uint32) {
	t := s.row(slot)
	if t.forgotten != t.epoch {
		return
	}
	s.floor = max(s.floor, t.epoch)
	s.drop(slot)
}

// thaw lets the floor move. Records that were released and
// forgotten meanwhile are dropped now, which looks at every record once.
//
// A record that was forgotten up to its epoch before the restore stays: the
// old cluster may have dropped it, granted its key anew and lost that, and the
// floor, which keeps rising, would in time declare the copies of that later
// tenure dead. The record goes once its key was used and forgotten again.
func (s *State) thaw() {
	if !s.frozen {
		return
	}
	s.frozen = false
	for slot := range s.Slots() {
		if _, t := s.at(slot); t != nil && !s.held(slot) && t.epoch > s.base {
			s.settle(slot)
		}
	}
}

// expire ends a one-off tenure that the proposing leader saw expire, if exactly
// that still stands.
func (s *State) expire(c *item, r *Result) {
	switch slot, ok := s.unchanged(c, r); {
	case !ok:
	case s.grant(slot).mode.oneOff():
		r.Expired = true
		s.vacate(slot, r)
	default:
		s.refuse(slot, Lost, r)
	}
}

// prune drops a record that the proposing leader saw free or expired. For a key that
// may have stored data, the floor must equal its forgotten epoch now and forever.
func (s *State) prune(c *item, r *Result) {
	slot, ok := s.unchanged(c, r)
	if !ok {
		return
	}
	if !c.noData {
		if s.row(slot).forgotten != s.floor {
			s.refuse(slot, Lost, r)
			return
		}
		s.frozen, s.pinned = true, true
	}
	r.Code = Changed
	if s.held(slot) {
		r.Expired = true
		s.end(slot, r)
	}
	s.spend(slot)
}

// unchanged returns the slot of a command's key if the record is as the evidence
// names it. Otherwise it fills in the refusal.
func (s *State) unchanged(c *item, r *Result) (uint32, bool) {
	switch slot, known := s.find(c.key); {
	case !known:
		r.Code, r.Record = Lost, s.unknown(string(c.key))
	case !s.proves(slot, c.evidence):
		s.refuse(slot, Lost, r)
	default:
		return slot, true
	}
	return 0, false
}
