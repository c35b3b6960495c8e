package fsm

import (
	"math/bits"
	"time"
)

// pageSize is how many records a page holds.
const pageSize = 256

// A page holds the records of pageSize neighbouring slots in a hot and a cold
// part, each copied on write on its own. It has neither if all its slots are
// free.
//
// A part belongs to the generation of the state that made it. Taking a snapshot
// raises the generation, and a state writes only to parts of its present one:
// what a snapshot holds never changes again, and nobody needs to know for how
// long it is held.
type page struct {
	// The hot part is what a renewal changes: the grant index of the tenure that
	// stands, 0 if none does.
	hot *[pageSize]uint64

	// The cold part is what changes from tenure to tenure.
	rows *[pageSize]row
	text []byte // request ids, and keys that are too long for their row
	dead int    // bytes of text that no row uses

	hotSince, coldSince uint64 // the generations that made the parts
}

// A row is a record without its grant index. It names the last tenure also when
// that is over. A row without a key is free. With its key a row fills one cache
// line, so that a look-up costs few of them.
type row struct {
	epochs
	owner  uint32 // in owners
	at     uint32 // where in the text the row's part starts: a long key, then the request id
	ttl    uint32 // milliseconds; counts only while the tenure stands
	keyLen uint16
	idLen  uint8
	mode   mode           // counts only while the tenure stands
	short  [shortKey]byte // the key, if it has room
}

// An epochs is what there is to a tenure besides names and grant.
type epochs struct {
	epoch     uint64
	forgotten uint64 // at most epoch
	serial    uint64 // of the tenure's Number
}

// numbers are all of them, as a snapshot and the checksum have them.
func (e *epochs) numbers() [3]*uint64 { return [...]*uint64{&e.epoch, &e.forgotten, &e.serial} }

// into fills in what a record says of them.
func (e *epochs) into(r *Record) { r.Epoch, r.ForgottenAtEpoch = e.epoch, e.forgotten }

// A grant is the newest one of a tenure that stands; zero if none does.
type grant struct {
	index uint64
	ttl   uint32 // milliseconds
	mode  mode
}

// A mode is how a tenure differs from an ordinary one.
type mode uint8

const (
	modeOneOff     mode = 1 << iota // the record is dropped with the tenure
	modeUnrecorded                  // the tenure cannot be forgotten
)

func (m mode) oneOff() bool     { return m&modeOneOff != 0 }
func (m mode) unrecorded() bool { return m&modeUnrecorded != 0 }

func (g grant) duration() time.Duration { return time.Duration(g.ttl) * time.Millisecond }

// shortKey is the length up to which keys are in their rows.
const shortKey = 24

// writableHot makes the hot part one that a state of the generation may write
// to.
func (p *page) writableHot(generation uint64) {
	if p.hotSince != generation {
		hot := *p.hot
		p.hot, p.hotSince = &hot, generation
	}
}

// writableCold makes the cold part one that a state of the generation may write
// to.
func (p *page) writableCold(generation uint64) {
	if p.coldSince != generation {
		rows := *p.rows
		p.rows, p.coldSince = &rows, generation
		p.compact()
	}
}

// key returns the key of a row, which is good until the row is written to.
func (p *page) key(i uint32) []byte {
	r := &p.rows[i]
	if r.keyLen <= shortKey {
		return r.short[:r.keyLen]
	}
	return p.text[r.at : r.at+uint32(r.keyLen)]
}

// id returns the request id of a row, which is good until the row is written
// to.
func (p *page) id(i uint32) []byte {
	r := &p.rows[i]
	end := r.at + r.textLen()
	return p.text[end-uint32(r.idLen) : end]
}

// textLen returns how much of the text is the row's.
func (r *row) textLen() uint32 { return textLen(int(r.keyLen), int(r.idLen)) }

func textLen(key, id int) uint32 {
	if key <= shortKey {
		return uint32(id)
	}
	return uint32(key + id)
}

// name sets the key and the request id of a row.
func (p *page) name(i uint32, key, id []byte) {
	r := &p.rows[i]
	if int(r.keyLen) != len(key) || int(r.idLen) != len(id) {
		p.unname(i)
		r.at = p.reserve(textLen(len(key), len(id)))
		r.keyLen, r.idLen = uint16(len(key)), uint8(len(id))
	}
	at := p.text[r.at:]
	if len(key) > shortKey {
		at = at[copy(at, key):]
	} else {
		copy(r.short[:], key)
	}
	copy(at, id)
}

// unname leaves a row without key and request id.
func (p *page) unname(i uint32) {
	r := &p.rows[i]
	p.dead += int(r.textLen())
	r.at, r.keyLen, r.idLen, r.short = 0, 0, 0, [shortKey]byte{}
}

// reserve makes n more bytes of text and returns where. The text grows by less
// than append would make it, as its spare room counts in the memory of each
// record.
func (p *page) reserve(n uint32) uint32 {
	if cap(p.text)-len(p.text) < int(n) && p.dead > len(p.text)/4 {
		p.compact()
	}
	if cap(p.text)-len(p.text) < int(n) {
		p.text = append(make([]byte, 0, len(p.text)+max(int(n), 512, len(p.text)/8)), p.text...)
	}
	at := len(p.text)
	p.text = p.text[:at+int(n)]
	return uint32(at)
}

// compact moves the text to an array of its own, without what no row uses.
func (p *page) compact() {
	text := make([]byte, 0, len(p.text)-p.dead+256)
	for i := range p.rows {
		r := &p.rows[i]
		from := r.at
		r.at = uint32(len(text))
		text = append(text, p.text[from:from+r.textLen()]...)
	}
	p.text, p.dead = text, 0
}

// A names is the names of owners by number.
type names []*namePage

// A namePage holds the names of pageSize neighbouring numbers. It is copied on
// write by generation, as a [page] is.
type namePage struct {
	generation uint64
	names      [pageSize]string
}

// name returns the name of an owner that a record names.
func (n names) name(owner uint32) string {
	return n[owner/pageSize].names[owner%pageSize]
}

// An owners gives each owner that a record names a small number, for as long
// as one does. The numbers are local to the node; nothing replicated depends on
// them.
type owners struct {
	names
	generation uint64 // the state's
	seed       sipKey
	records    []uint32 // how many name the owner
	holding    []uint32 // how many of them are of tenures that stand
	size       int      // estimated bytes of heap
	numbers    slots
	index      index
}

// ownerSize is the heap that an owner uses in addition to its name.
const ownerSize = 48

// find returns the number of an owner that a record names.
func (o *owners) find(name []byte) (uint32, bool) {
	for search := o.index.search(hash(o.seed, name)); ; {
		owner, ok := search.next()
		if !ok || o.name(owner) == string(name) {
			return owner, ok
		}
	}
}

// enter counts one more record of the named owner and returns its number.
func (o *owners) enter(name []byte) uint32 {
	owner, known := o.find(name)
	if !known {
		owner = o.numbers.take()
		o.set(owner, string(name))
		o.size += ownerSize + len(name)
		o.index.insert(hash(o.seed, name), owner)
	}
	o.records[owner]++
	return owner
}

// leave counts one record less of an owner, and lets it go with its last one.
// It reports whether the owner was known.
func (o *owners) leave(owner uint32) bool {
	o.records[owner]--
	if o.records[owner] > 0 {
		return true
	}
	known := o.index.remove(hash(o.seed, o.name(owner)), owner)
	o.size -= ownerSize + len(o.name(owner))
	o.set(owner, "")
	if o.numbers.give(owner) {
		o.names[owner/pageSize] = nil
	}
	o.fit()
	return known
}

func (o *owners) set(owner uint32, name string) {
	o.fit()
	at := &o.names[owner/pageSize]
	switch {
	case *at == nil:
		*at = &namePage{generation: o.generation}
	case (*at).generation != o.generation:
		c := **at
		c.generation = o.generation
		*at = &c
	}
	(*at).names[owner%pageSize] = name
}

// fit makes names and records as long as the numbers reach.
func (o *owners) fit() {
	pages := o.numbers.pages()
	for len(o.names) < pages {
		o.names = append(o.names, nil)
		o.records = append(o.records, make([]uint32, pageSize)...)
		o.holding = append(o.holding, make([]uint32, pageSize)...)
	}
	clear(o.names[pages:])
	o.names, o.records, o.holding = o.names[:pages], o.records[:pages*pageSize], o.holding[:pages*pageSize]
}

// A slots hands out numbers from 0, always the lowest free one. Which numbers
// are used is all there is to it: the next one doesn't depend on the order in
// which others came and went, so it need not be in a snapshot.
type slots struct {
	used [][pageSize / 64]uint64 // a bit for each number, by pages
	open []uint64                // a bit for each page with a free number
}

// take uses the lowest free number and returns it.
func (s *slots) take() uint32 {
	for w, word := range s.open {
		if word != 0 {
			return s.takeIn(w*64 + bits.TrailingZeros64(word))
		}
	}
	s.grow(len(s.used) + 1)
	return s.takeIn(len(s.used) - 1)
}

func (s *slots) takeIn(page int) uint32 {
	w := 0
	for s.used[page][w] == ^uint64(0) {
		w++ // an open page has a word with a free bit
	}
	slot := uint32(page*pageSize + w*64 + bits.TrailingZeros64(^s.used[page][w]))
	s.mark(slot)
	return slot
}

// takeAt uses the given number, which must be free.
func (s *slots) takeAt(slot uint32) {
	s.grow(int(slot/pageSize) + 1)
	s.mark(slot)
}

// give frees a used number and reports whether its page has become empty.
// Empty pages at the end are let go.
func (s *slots) give(slot uint32) (empty bool) {
	page := int(slot / pageSize)
	s.used[page][slot%pageSize/64] &^= 1 << (slot % 64)
	s.open[page/64] |= 1 << (page % 64)
	empty = s.used[page] == [pageSize / 64]uint64{}
	for n := len(s.used); n > 0 && s.used[n-1] == [pageSize / 64]uint64{}; n-- {
		s.open[(n-1)/64] &^= 1 << ((n - 1) % 64)
		s.used = s.used[:n-1]
	}
	return empty
}

// pages returns how many pages there are up to the last one that is not empty.
func (s *slots) pages() int { return len(s.used) }

func (s *slots) grow(pages int) {
	for len(s.used) < pages {
		page := len(s.used)
		s.used = append(s.used, [pageSize / 64]uint64{})
		if page/64 == len(s.open) {
			s.open = append(s.open, 0)
		}
		s.open[page/64] |= 1 << (page % 64)
	}
}

func (s *slots) mark(slot uint32) {
	page := int(slot / pageSize)
	s.used[page][slot%pageSize/64] |= 1 << (slot % 64)
	full := ^uint64(0)
	if s.used[page] == [pageSize / 64]uint64{full, full, full, full} {
		s.open[page/64] &^= 1 << (page % 64)
	}
}
