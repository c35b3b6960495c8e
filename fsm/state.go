package fsm

import (
	"fmt"
	"time"
)

// MaxRecords is how many records a cluster can have. An acquire of a key
// without a record is invalid beyond it.
const MaxRecords = 1 << 26

// A State is the replicated state: a record for each key that was acquired and
// not yet forgotten and released, and what holds for all keys.
//
// It has no lock. [State.Apply] and [State.Snapshot] need it alone; the methods
// that only look can run at the same time as each other. A [Snapshot] is
// independent of its state from the start.
type State struct {
	globals
	table
	sum     uint64 // of all records, see checksum.go
	records int    // in use
	text    int    // bytes of their keys and request ids outside the rows
	holding int    // of them, those whose tenure stands
	oneOffs int    // of those, the ones whose record goes with it

	generation uint64 // raised by each snapshot, see page
	slots      slots
	keys       index
	order      order
	owners     owners
	seed       sipKey
	items      items // where Apply reads its entry
	fault      error // the violated invariant that made the state unusable
}

// A globals is what holds for all keys.
type globals struct {
	clusterID string        // "" until the cluster's first entry
	version   uint8         // that entries and snapshots are written in
	largest   time.Duration // TTL
	index     uint64        // of the newest entry
	serials   uint64        // tenures so far
	floor     uint64        // forgotten epoch of every key without a record
	spent     uint64        // highest epoch of the one-off tenures whose records were dropped
	base      uint64        // every later tenure's epoch is above it; numbers the restore marker
	marked    bool          // the restore marker stands
	window    time.Duration // how long after a restore the tenures that nobody here knows may last
	frozen    bool          // the floor is stopped, and forgotten keys keep their records
	pinned    bool          // frozen permanently: pruned keys rely on the floor
}

// A table is the records by slot.
type table struct {
	pages []page
}

// An Option changes how a state is laid out on one node, and nothing that is
// replicated.
type Option func(*State)

// WithSeed keys the hashes of the indexes of keys and owners with 128 random
// bits. Without it whoever may choose keys can choose many that fall together
// and make each look-up slow.
func WithSeed(k0, k1 uint64) Option {
	return func(s *State) { s.seed = sipKey{k0, k1} }
}

// New returns the state before the first entry of a cluster's log. It grants
// nothing until a [Cluster] command has given the cluster its id.
func New(options ...Option) *State {
	s := &State{globals: globals{version: FirstVersion}}
	for _, option := range options {
		option(s)
	}
	s.owners.seed = s.seed
	return s
}

// Len returns how many records there are, and how many of them are held.
func (s *State) Len() (records, held int) { return s.records, s.holding }

// Size estimates the bytes of heap that the records use.
func (s *State) Size() int64 {
	const recordSize = 96 // row, grant index and index cells
	return int64(s.records)*recordSize + int64(s.text+s.text/8+s.owners.size)
}

// Holds returns how many tenures of an owner stand.
func (s *State) Holds(owner string) int {
	if number, ok := s.owners.find([]byte(owner)); ok {
		return int(s.owners.holding[number])
	}
	return 0
}

// Slots returns a bound above every slot in use. It falls again when records
// are dropped.
func (s *State) Slots() uint32 { return uint32(len(s.pages)) * pageSize }

// Cluster returns the cluster's id and its largest TTL: "" and 0 before the
// entry that sets them.
func (s *State) Cluster() (id string, largestTTL time.Duration) { return s.clusterID, s.largest }

// Version returns the version that entries and snapshots are written in.
func (s *State) Version() uint8 { return s.version }

// Marker returns the number of the newest restore marker, which is the epoch
// base, and whether it still stands. A cluster that never was restored has none.
func (s *State) Marker() (number uint64, standing bool) { return s.base, s.marked }

// MarkerWindow returns the number of the newest restore marker and for how long
// after the restore the unknown tenures, for which it stands, may last. A node
// judges the marker as it does a grant with this TTL.
func (s *State) MarkerWindow() (number uint64, window time.Duration) { return s.base, s.window }

// Floor returns the forgotten floor: the forgotten epoch of every key without
// a record.
func (s *State) Floor() uint64 { return s.floor }

// Base returns the epoch base, above which every epoch since the bootstrap or the
// newest restore is.
func (s *State) Base() uint64 { return s.base }

// Index returns the index of the newest entry that was applied or passed.
func (s *State) Index() uint64 { return s.index }

// Pass notes an entry of the log that has no commands: Raft's own, of who the
// members are. Every node must pass the same ones.
func (s *State) Pass(index uint64) { s.index = max(s.index, index) }

// violated makes the state unusable: from now on every Apply returns the error.
func (s *State) violated(format string, args ...any) {
	if s.fault == nil {
		s.fault = fmt.Errorf("%w: "+format, append([]any{ErrInvariant}, args...)...)
	}
}

// at returns the page and the row of a slot, nil if it is free.
func (t *table) at(slot uint32) (*page, *row) {
	p, i := slot/pageSize, slot%pageSize
	if int(p) >= len(t.pages) || t.pages[p].rows == nil || t.pages[p].rows[i].keyLen == 0 {
		return nil, nil
	}
	return &t.pages[p], &t.pages[p].rows[i]
}

// row returns the row of a slot that is in use.
func (t *table) row(slot uint32) *row { return &t.pages[slot/pageSize].rows[slot%pageSize] }

// held reports whether the tenure of a slot that is in use stands.
func (t *table) held(slot uint32) bool { return t.pages[slot/pageSize].hot[slot%pageSize] != 0 }

// grant returns the grant of a slot that is in use.
func (t *table) grant(slot uint32) grant {
	p := &t.pages[slot/pageSize]
	if index := p.hot[slot%pageSize]; index != 0 {
		r := &p.rows[slot%pageSize]
		return grant{index: index, ttl: r.ttl, mode: r.mode}
	}
	return grant{}
}

// key returns the key of a slot that is in use.
func (t *table) key(slot uint32) []byte { return t.pages[slot/pageSize].key(slot % pageSize) }

// id returns the request id of a slot that is in use.
func (t *table) id(slot uint32) []byte { return t.pages[slot/pageSize].id(slot % pageSize) }

// madeBy reports whether the owner's request made the present or last tenure
// of a slot that is in use.
func (s *State) madeBy(slot uint32, owner, id []byte) bool {
	return string(s.id(slot)) == string(id) && s.ownedBy(slot, owner)
}

// ownedBy reports whether the present or last tenure of a slot that is in use
// is the owner's.
func (s *State) ownedBy(slot uint32, owner []byte) bool {
	return s.owners.name(s.row(slot).owner) == string(owner)
}

// find returns the slot of a key.
func (s *State) find(key []byte) (uint32, bool) {
	for search := s.keys.search(hash(s.seed, key)); ; {
		slot, ok := search.next()
		if !ok || string(s.key(slot)) == string(key) {
			return slot, ok
		}
	}
}

// create puts a record into a slot that was just taken.
func (s *State) create(slot uint32, t texts, e epochs, g grant) {
	for len(s.pages) < s.slots.pages() {
		s.pages = append(s.pages, page{})
	}
	if p := &s.pages[slot/pageSize]; p.rows == nil {
		*p = page{
			hot: new([pageSize]uint64), hotSince: s.generation,
			rows: new([pageSize]row), coldSince: s.generation,
		}
	}
	s.keys.insert(hash(s.seed, t.key), slot)
	s.records++
	s.fill(slot, t, e)
	s.order.insert(&s.table, slot)
	s.setGrant(slot, g)
}

// replace puts another tenure of its key into a slot that is in use.
func (s *State) replace(slot uint32, t texts, e epochs, g grant) {
	s.setGrant(slot, grant{}) // the old owner's
	old := s.row(slot).owner
	s.sum -= s.coldTerm(slot)
	s.fill(slot, t, e)
	s.leave(old)
	s.setGrant(slot, g)
}

// fill writes the row of a slot whose old row, if any, counts no more.
func (s *State) fill(slot uint32, t texts, e epochs) {
	p := &s.pages[slot/pageSize]
	p.writableCold(s.generation)
	r := &p.rows[slot%pageSize]
	s.text += int(textLen(len(t.key), len(t.id))) - int(r.textLen())
	p.name(slot%pageSize, t.key, t.id)
	r.owner = s.owners.enter(t.owner)
	r.epochs = e
	s.sum += s.coldTerm(slot)
}

// leave takes back the owner of a row that names it no more.
func (s *State) leave(owner uint32) {
	if !s.owners.leave(owner) {
		s.violated("owner %d is not in the index of owners", owner)
	}
}

// setEpochs changes what there is to the tenure of a slot that is in use.
func (s *State) setEpochs(slot uint32, to epochs) {
	s.sum -= s.coldTerm(slot)
	s.pages[slot/pageSize].writableCold(s.generation)
	s.row(slot).epochs = to
	s.sum += s.coldTerm(slot)
}

// setGrant sets the grant of a slot that is in use. Few renewals change the TTL,
// so few write to the cold part.
func (s *State) setGrant(slot uint32, to grant) {
	old := s.grant(slot)
	if more := int(bit(to != grant{})) - int(bit(old != grant{})); more != 0 {
		s.holding += more
		s.owners.holding[s.row(slot).owner] += uint32(more)
	}
	s.oneOffs += int(bit(to.mode.oneOff())) - int(bit(old.mode.oneOff()))
	s.sum += grantTerm(slot, to) - grantTerm(slot, old)
	p := &s.pages[slot/pageSize]
	p.writableHot(s.generation)
	p.hot[slot%pageSize] = to.index
	if r := &p.rows[slot%pageSize]; to.index != 0 && (r.ttl != to.ttl || r.mode != to.mode) {
		p.writableCold(s.generation)
		r = &p.rows[slot%pageSize]
		r.ttl, r.mode = to.ttl, to.mode
	}
}

// drop removes the record of a slot that is in use and free, and frees the
// slot.
func (s *State) drop(slot uint32) {
	s.sum -= s.coldTerm(slot)
	if s.held(slot) || !s.keys.remove(hash(s.seed, s.key(slot)), slot) {
		s.violated("record %q at slot %d is held or not in the index of keys when it is dropped", s.key(slot), slot)
	}
	s.order.remove(&s.table, slot)
	s.leave(s.row(slot).owner)
	p := &s.pages[slot/pageSize]
	p.writableCold(s.generation)
	s.text -= int(s.row(slot).textLen())
	p.unname(slot % pageSize)
	p.rows[slot%pageSize] = row{}
	s.records--
	if s.slots.give(slot) {
		*p = page{}
	}
	s.pages = s.pages[:s.slots.pages()]
}

// Checksum returns a hash of all that is replicated: two states that applied
// the same log agree on it. It is kept up to date by each command, so it costs
// next to nothing, and does not depend on how the state came about: a restored
// snapshot has the checksum of the state that it was taken of.
//
// It finds divergence by mistake or by broken hardware; it is no defence
// against an adversary on a node.
func (s *State) Checksum() uint64 { return s.sum + s.globals.term() }

func (g *globals) term() uint64 {
	h := hash(fixedKey, g.clusterID)
	for _, word := range [...]uint64{uint64(g.largest), uint64(g.window), g.index, g.serials, g.floor, g.base, g.spent<<1 | bit(g.marked), bit(g.pinned)<<1 | bit(g.frozen)} {
		h = mix(h + word)
	}
	return h
}

// coldTerm returns what the row of a slot adds to the sum. Each record adds
// two terms, so that a renewal need not hash the names again.
func (s *State) coldTerm(slot uint32) uint64 {
	r := s.row(slot)
	h := mix(hash(fixedKey, s.key(slot)) + uint64(slot))
	h = mix(h + hash(fixedKey, s.id(slot)))
	h = mix(h + hash(fixedKey, s.owners.name(r.owner)))
	for _, number := range r.numbers() {
		h = mix(h + *number)
	}
	return h
}

// grantTerm returns what a tenure that stands in a slot adds to the sum; nothing
// if none does.
func grantTerm(slot uint32, g grant) uint64 {
	if g.index == 0 {
		return 0
	}
	return mix(mixIndex(g.index) + packGrant(slot, g.ttl, g.mode))
}

func mixIndex(index uint64) uint64 { return mix(index + 0x9e3779b97f4a7c15) }

// packGrant returns all of a grant but its index in one word.
func packGrant(slot, ttl uint32, m mode) uint64 {
	return uint64(slot)<<32 | bit(m.oneOff())<<31 | bit(m.unrecorded())<<30 | uint64(ttl)
}

func bit(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}
