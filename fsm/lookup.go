package fsm

import (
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

// giveNumber gives a command the number of the tenure in its key's slot, if that tenure stands
// and has the command's owner and epoch.
func (s *State) giveNumber(c *Command, slot uint32) {
	if t := s.row(slot); s.held(slot) && t.epoch == c.Epoch && s.owners.name(t.owner) == c.Owner {
		c.Number = s.number(slot)
	}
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
		n := s.translateNeighbors(commands)
		if n < min(len(commands), fewNeighbors) {
			n = min(len(commands), translateAhead)
			s.translate(commands[:n])
		}
		commands = commands[n:]
	}
}

// fewNeighbors is the length below which a run of neighbors suggests that the keys are scattered.
const fewNeighbors = 2

// translateNeighbors translates the first commands as long as their keys are in consecutive
// slots, as those of one acquire usually are, and returns their count. It hashes only one key.
func (s *State) translateNeighbors(commands []Command) int {
	slot, _ := s.lookup(commands[0].Key) // any slot is a safe guess, because the loop compares each key
	for i := range commands {
		if _, t := s.at(slot); t == nil || string(s.key(slot)) != commands[i].Key {
			return i
		}
		s.giveNumber(&commands[i], slot)
		slot++
	}
	return len(commands)
}

func (s *State) translate(commands []Command) {
	var hashes [translateAhead]uint64
	for i := range commands {
		hashes[i] = hash(s.seed, commands[i].Key)
	}
	s.touch(hashes[:len(commands)])
	for i := range commands {
		if slot, known := s.lookupHashed(hashes[i], commands[i].Key); known {
			s.giveNumber(&commands[i], slot)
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
