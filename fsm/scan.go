package fsm

import "bytes"

// A Scan collects a page of records in the order of their keys' bytes: those
// whose key starts with Prefix and comes after Cursor, and which are tenures of
// Owner that stand if it isn't empty; at most Limit of them, which is at least 1.
//
// It runs in parts, between which the state may change. Each record is as it was at
// one instant of the scan, and no key that has a record throughout is missed.
type Scan struct {
	Prefix, Owner, Cursor string
	Limit                 int

	from  string // the key at which the next part starts
	found []Lookup
	more  bool // another record follows the page
}

// Scan continues a scan over at most so many records, and reports whether it is done.
func (s *State) Scan(l *Scan, slots uint32) (done bool) {
	if l.Owner != "" && s.Holds(l.Owner) == 0 {
		return true
	}
	from := max(l.from, l.Prefix, l.Cursor+"\x00")
	if n := len(l.found); n > 0 {
		from = max(from, l.found[n-1].Record.Key+"\x00")
	}
	prefix, done := []byte(l.Prefix), true
	s.order.ascend(&s.table, []byte(from), func(slot uint32) bool {
		switch key := s.key(slot); {
		case !bytes.HasPrefix(key, prefix):
			return false
		case slots == 0:
			l.from, done = string(key), false
		case l.Owner != "" && !(s.held(slot) && s.owners.name(s.row(slot).owner) == l.Owner):
		case len(l.found) == l.Limit:
			l.more = true
		default:
			l.found = append(l.found, s.describe(slot, string(key)))
		}
		slots--
		return done && !l.more
	})
	return done
}

// Meet does nothing.
//
// Deprecated: a scan runs in key order, so a record that changes its slot is not missed.
func (s *State) Meet(l *Scan, key string) {}

// Page returns the records of a finished scan and the cursor of the next page, or ""
// after the last page.
func (l *Scan) Page() (page []Lookup, next string) {
	if l.more && len(l.found) > 0 {
		next = l.found[len(l.found)-1].Record.Key
	}
	return l.found, next
}
