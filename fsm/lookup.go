package fsm

import (
	"cmp"
	"slices"
	"time"
)

// A Lookup is what stands for a key.
type Lookup struct {
	// Record of the key. For a key without one it tells what the next tenure
	// will start from: Epoch is what its epoch will be above, ForgottenAtEpoch
	// the forgotten floor.
	Record     Record
	Known      bool          // the key has a record
	Number     Number        // of the present or the last tenure, zero if the key has no record
	GrantIndex uint64        // of the tenure that stands, 0 if none does
	TTL        time.Duration // of the tenure that stands, 0 if none does
	Unrecorded bool          // the tenure that stands cannot be forgotten
}

// Lookup returns what stands for a key. It allocates nothing: the key's string
// is the given one, and owners' are shared.
func (s *State) Lookup(key string) Lookup {
	slot, known := s.lookup(key)
	if !known {
		return Lookup{Record: s.unknown(key)}
	}
	return s.describe(slot, key)
}

// numberOf returns the number of the tenure that stands for a key, owner and
// epoch. It allocates nothing.
func (s *State) numberOf(hashed uint64, key, owner string, epoch uint64) (Number, bool) {
	slot, known := s.lookupHashed(hashed, key)
	if !known || !s.held(slot) {
		return Number{}, false
	}
	t := s.row(slot)
	if t.epoch != epoch || s.owners.name(t.owner) != owner {
		return Number{}, false
	}
	return s.number(slot), true
}

// IsRequest reports whether the owner's request made the key's present or last
// tenure, and whether that is over.
func (s *State) IsRequest(key, owner, requestID string) (present, last bool) {
	slot, known := s.lookup(key)
	if !known || string(s.id(slot)) != requestID || s.owners.name(s.row(slot).owner) != owner {
		return false, false
	}
	held := s.held(slot)
	return held, !held
}

// Tenure returns what stands for the key of a tenure that stands, by its
// number.
func (s *State) Tenure(n Number) (Lookup, bool) {
	_, t := s.at(n.Slot)
	if t == nil || t.serial != n.Serial || !s.held(n.Slot) {
		return Lookup{}, false
	}
	return s.describe(n.Slot, string(s.key(n.Slot))), true
}

// Each calls f for each record, in order of their slots, until it returns
// false.
func (s *State) Each(f func(Lookup) bool) {
	for slot := range s.Slots() {
		if _, t := s.at(slot); t != nil && !f(s.describe(slot, string(s.key(slot)))) {
			return
		}
	}
}

// OneOffs returns how many tenures that stand are one-off.
func (s *State) OneOffs() int { return s.oneOffs }

// EachOneOff calls f for each one-off tenure that stands in the slots from one
// up to, and without, another, until it returns false.
func (s *State) EachOneOff(from, to uint32, f func(Lookup) bool) {
	for slot := from; slot < min(to, s.Slots()); slot++ {
		if _, t := s.at(slot); t != nil && t.mode.oneOff() && s.held(slot) && !f(s.describe(slot, string(s.key(slot)))) {
			return
		}
	}
}

// lookup is find for a string, without a copy of it.
func (s *State) lookup(key string) (uint32, bool) { return s.lookupHashed(hash(s.seed, key), key) }

// lookupHashed is lookup for a key whose hash is known.
func (s *State) lookupHashed(hashed uint64, key string) (uint32, bool) {
	for search := s.keys.search(hashed); ; {
		slot, ok := search.next()
		if !ok || string(s.key(slot)) == key {
			return slot, ok
		}
	}
}

// describe returns what stands in a slot that is in use.
func (s *State) describe(slot uint32, key string) Lookup {
	t := s.row(slot)
	l := Lookup{Record: Record{Key: key, Owner: s.owners.name(t.owner)}, Known: true, Number: s.number(slot)}
	t.into(&l.Record)
	if g := s.grant(slot); g.index != 0 {
		l.Record.Held = true
		l.GrantIndex, l.TTL, l.Unrecorded = g.index, g.duration(), g.mode.unrecorded()
	}
	return l
}

// A Scan collects a page of records in the order of their keys' bytes: those
// whose key starts with Prefix and comes after Cursor, and which are tenures of
// Owner that stand if it isn't empty; at most Limit of them, which is at least 1.
//
// There is no ordered index to keep up to date, so a page looks at every record
// once, which is some 20 ms at a million records. It does so in parts, between
// which the state may change: each record is as it was at one instant of the scan.
type Scan struct {
	Prefix, Owner, Cursor string
	Limit                 int

	from  uint32   // the slot to go on with
	found []Lookup // the lowest so far, and some
	bound string   // no higher key is on the page; "" as long as any may be
	more  bool     // some were left out
}

// Scan goes on with a scan, over so many slots at most, and reports whether that
// was all. A scan is of one state.
func (s *State) Scan(l *Scan, slots uint32) (done bool) {
	for end := min(s.Slots(), l.from+slots); l.from < end; l.from++ {
		s.meet(l, l.from)
	}
	return l.from >= s.Slots()
}

// Meet has a scan look at a key. One that was dropped and made anew during the scan may be
// in a slot that the scan had passed.
func (s *State) Meet(l *Scan, key string) {
	if slot, ok := s.lookup(key); ok {
		s.meet(l, slot)
	}
}

func (s *State) meet(l *Scan, slot uint32) {
	_, r := s.at(slot)
	if r == nil {
		return
	}
	key := s.key(slot)
	switch {
	case len(key) < len(l.Prefix) || string(key[:len(l.Prefix)]) != l.Prefix || string(key) <= l.Cursor:
	case l.Owner != "" && !(s.held(slot) && s.owners.name(r.owner) == l.Owner):
	case l.bound != "" && string(key) > l.bound:
		l.more = true
	default:
		if l.found = append(l.found, s.describe(slot, string(key))); len(l.found) == 2*l.Limit {
			l.settle()
		}
	}
}

// settle leaves the lowest records, each once: one that was dropped and made anew
// during the scan may have been met in two slots, and counts as met last.
func (l *Scan) settle() {
	slices.SortStableFunc(l.found, func(a, b Lookup) int { return cmp.Compare(a.Record.Key, b.Record.Key) })
	kept := l.found[:0]
	for i, one := range l.found {
		if i+1 == len(l.found) || l.found[i+1].Record.Key != one.Record.Key {
			kept = append(kept, one)
		}
	}
	if len(kept) > l.Limit {
		l.more, kept = true, kept[:l.Limit]
	}
	if l.found = kept; len(kept) == l.Limit {
		l.bound = kept[l.Limit-1].Record.Key
	}
}

// Page returns what a scan found that is done, and the cursor of the page after
// it, "" if this is the last.
func (l *Scan) Page() (page []Lookup, next string) {
	if l.settle(); l.more {
		next = l.bound
	}
	return l.found, next
}

// translateAhead is how many keys Translate looks up at once.
const translateAhead = 256

// Translate gives every renewal, release and forget that names a tenure which
// stands by key, owner and epoch its number. The others are left as they are: a
// number is no way to find out that a tenure is over.
//
// A look-up waits for memory most of its time: for the key's place in the index
// and then for the record. Translate touches those of many keys before it looks
// any of them up, so that the processor waits for many at a time.
func (s *State) Translate(commands []Command) {
	for len(commands) > 0 {
		n := min(len(commands), translateAhead)
		s.translate(commands[:n])
		commands = commands[n:]
	}
}

func (s *State) translate(commands []Command) {
	var hashes [translateAhead]uint64
	for i := range commands {
		hashes[i] = hash(s.seed, commands[i].Key)
	}
	s.touch(hashes[:len(commands)])
	for i := range commands {
		c := &commands[i]
		if c.Epoch == 0 {
			continue
		}
		if n, ok := s.numberOf(hashes[i], c.Key, c.Owner, c.Epoch); ok {
			c.Number = n
		}
	}
}

// touch reads a little of what looking up each hash will read. The loads of one
// loop don't depend on each other. What it returns means nothing, but keeps the
// compiler from leaving them out.
//
//go:noinline
func (s *State) touch(hashes []uint64) (touched uint64) {
	for _, h := range hashes {
		if cells := s.keys.parts[h>>56].cells; len(cells) > 0 {
			touched += cells[uint32(h)&uint32(len(cells)-1)]
		}
	}
	for _, h := range hashes {
		search := s.keys.search(h)
		if slot, ok := search.next(); ok {
			touched += s.glance(slot)
		}
	}
	return touched
}

// glance reads a little of a slot, if there is such a slot.
func (t *table) glance(slot uint32) uint64 {
	p, i := slot/pageSize, slot%pageSize
	if int(p) >= len(t.pages) || t.pages[p].rows == nil {
		return 0
	}
	return t.pages[p].hot[i] + t.pages[p].rows[i].serial
}
