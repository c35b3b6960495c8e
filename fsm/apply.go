package fsm

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/tenure"
)

// What can be wrong with an entry or a snapshot. Whoever meets one stops: to
// skip an entry is to diverge.
var (
	// ErrChecksum: the bytes are not those that were written, or never were an
	// entry or a snapshot.
	ErrChecksum = errors.New("checksum mismatch")
	// ErrUnknown: a version or a command that this program doesn't know. A
	// newer one wrote it.
	ErrUnknown = errors.New("unknown to this version of the program")
	// ErrMalformed: the bytes are not what any version of this program writes.
	// An entry's checksum is right then; a snapshot's is at its end and was not
	// reached.
	ErrMalformed = errors.New("malformed")
	// ErrInvariant: the state contradicts itself, or the entries came out of
	// order. The state is of no use any more.
	ErrInvariant = errors.New("violated invariant")
)

// Apply applies the log entry with the given Raft index and appends a [Result]
// for each of its commands to dst, in order. A command that can't be granted,
// or has an invalid value, has a result that says so and never spoils its
// neighbours.
//
// An error means that the node must stop. It is one of [ErrChecksum],
// [ErrUnknown] and [ErrMalformed], and then the state is unchanged; or it is
// [ErrInvariant], and then the state is unusable and stays so, unless only the
// index did not rise, which changes nothing.
func (s *State) Apply(index uint64, entry []byte, dst []Result) ([]Result, error) {
	if s.fault != nil {
		return dst, s.fault
	}
	if index <= s.index {
		return dst, fmt.Errorf("%w: entry %d came after entry %d", ErrInvariant, index, s.index)
	}
	defer s.items.release()
	n, err := s.items.check(entry)
	if err != nil {
		return dst, fmt.Errorf("entry %d: %w", index, err)
	}
	if s.items.version > s.version {
		return dst, fmt.Errorf("entry %d: %w: version %d in a cluster of version %d", index, ErrMalformed, s.items.version, s.version)
	}
	s.index = index
	dst = slices.Grow(dst, n)
	for s.items.rewind(); s.items.next(); {
		dst = append(dst, Result{})
		c, r := &s.items.item, &dst[len(dst)-1]
		r.Kind = c.kind
		if !s.restamp(c, r) {
			s.execute(c, r)
		}
	}
	return dst, s.fault
}

// execute applies one command. r has only its kind.
func (s *State) execute(c *item, r *Result) {
	switch {
	case c.kind == Cluster:
		s.change(&c.settings, r)
	case s.clusterID == "":
		r.Code, r.Reason = Invalid, "invalid cluster: nothing is granted before the entry that bootstraps it"
	case c.kind == Acquire:
		s.acquire(c, r)
	case c.kind == Renew:
		s.renew(c, r)
	case c.kind == Release:
		s.release(c, r)
	case c.kind == Forget:
		s.forget(c, r)
	default:
		s.violated("a command of kind %d was decoded", c.kind)
	}
}

// acquire applies an acquire. The order of its cases is the rule.
func (s *State) acquire(c *item, r *Result) {
	if r.Reason = s.invalidAcquire(c); r.Reason != "" {
		r.Code = Invalid
		return
	}
	slot, known := s.find(c.key)
	held := known && s.held(slot)
	switch {
	case held && s.madeBy(slot, c.owner, c.id):
		s.extend(slot, c.ttl, r)
	case known && s.madeBy(slot, c.owner, c.id):
		s.refuse(slot, Lost, r)
	case s.marked && c.evidence.Marker != s.base:
		s.refuseMarked(slot, known, c.key, r)
	case held && !s.proves(slot, c.evidence):
		s.refuse(slot, Held, r)
	case known:
		s.succeed(slot, c, r)
	default:
		s.start(c, r)
	}
}

// proves reports whether the evidence names exactly what stands in a held slot.
func (s *State) proves(slot uint32, e Evidence) bool {
	return s.row(slot).epoch == e.Epoch && s.grant(slot).index == e.GrantIndex
}

// succeed gives a key with a record, free, taken over or handed over, to another
// tenure.
func (s *State) succeed(slot uint32, c *item, r *Result) {
	old := *s.row(slot)
	epoch := max(old.epoch, s.base) + 1
	if epoch > tenure.MaxEpoch {
		r.Code, r.Reason = Invalid, epochsUsedUp
		return
	}
	if s.held(slot) {
		r.Previous = Previous{Owner: s.owners.name(old.owner), Epoch: old.epoch}
	}
	g := s.granted(c)
	old.forgotten, g.mode = s.inherited(slot, c)
	s.serials++
	s.replace(slot, c.texts, epochs{epoch: epoch, forgotten: old.forgotten, serial: s.serials}, g)
	s.admit(slot, c, r)
}

// start gives a key without a record its first tenure.
func (s *State) start(c *item, r *Result) {
	epoch := s.lastEpoch() + 1
	switch {
	case epoch > tenure.MaxEpoch:
		r.Code, r.Reason = Invalid, epochsUsedUp
		return
	case s.records == MaxRecords:
		r.Code, r.Reason = Invalid, recordsUsedUp
		return
	}
	slot := s.slots.take()
	s.serials++
	s.create(slot, c.texts, epochs{epoch: epoch, forgotten: s.floorFor(c), serial: s.serials}, s.granted(c))
	s.admit(slot, c, r)
}

// granted returns the first grant of a tenure.
func (s *State) granted(c *item) grant {
	return grant{index: s.index, ttl: milliseconds(c.ttl), mode: c.mode()}
}

// admit reports the tenure that has begun.
func (s *State) admit(slot uint32, c *item, r *Result) {
	if c.evidence.Marker != 0 {
		s.marked = false // it stood and was named, or was cleared before
	}
	r.Code, r.Number = Granted, s.number(slot)
	s.report(slot, r)
}

// refuseMarked refuses because of the restore marker: the key is held by a
// tenure that nobody here knows.
func (s *State) refuseMarked(slot uint32, known bool, key []byte, r *Result) {
	r.Code = Held
	if known {
		s.report(slot, r)
	} else {
		r.Record = s.unknown(string(key))
	}
	r.Record.Owner, r.Record.Held = "", true
}

func (s *State) refuse(slot uint32, code Code, r *Result) {
	r.Code = code
	s.report(slot, r)
}

// report fills in what stands in a slot that is in use.
func (s *State) report(slot uint32, r *Result) {
	now := s.describe(slot, string(s.key(slot)))
	r.Record, r.GrantIndex, r.TTL = now.Record, now.GrantIndex, now.TTL
}

// number returns the number of the present or last tenure of a slot that is in
// use.
func (s *State) number(slot uint32) Number {
	return Number{Slot: slot, Serial: s.row(slot).serial}
}

// unknown returns what stands for a key without a record.
func (s *State) unknown(key string) Record {
	return Record{Key: key, Epoch: s.lastEpoch(), ForgottenAtEpoch: s.floor}
}

// lastEpoch returns the epoch above which every key without a record starts.
func (s *State) lastEpoch() uint64 { return max(s.floor, s.spent, s.base) }

var (
	epochsUsedUp  = fmt.Sprintf("invalid epoch: the next one must be at most %d", uint64(tenure.MaxEpoch))
	recordsUsedUp = fmt.Sprintf("invalid key: it has no record, and the cluster can't have more than %d", MaxRecords)
)

// renew applies a renewal.
func (s *State) renew(c *item, r *Result) {
	if !s.validTTL(c.ttl) {
		r.Code, r.Reason = Invalid, s.invalidTTL(c.ttl)
		return
	}
	if slot, ok := s.standing(c, r); ok {
		s.extend(slot, c.ttl, r)
	}
}

// extend gives the tenure that stands in a slot a new grant. Its TTL never
// shrinks: the holder may still rely on the longer one.
func (s *State) extend(slot uint32, ttl time.Duration, r *Result) {
	g := s.grant(slot)
	g.index, g.ttl = s.index, max(g.ttl, milliseconds(ttl))
	s.setGrant(slot, g)
	r.renewed(slot, s.row(slot), g)
}

// renewed reports the new grant of the tenure in a slot, whose row is t.
func (r *Result) renewed(slot uint32, t *row, g grant) {
	r.Code, r.Number = Renewed, Number{Slot: slot, Serial: t.serial}
	t.into(&r.Record)
	r.Record.Held = true
	r.TTL, r.GrantIndex = g.duration(), g.index
}

// release applies a release, and drops a record that has nothing to keep.
func (s *State) release(c *item, r *Result) {
	switch {
	case c.prune:
		s.prune(c, r)
	case len(c.successor) > 0:
		s.handOver(c, r)
	case c.evidence != Evidence{}:
		s.expire(c, r)
	default:
		if slot, ok := s.standing(c, r); ok {
			s.vacate(slot, r)
		}
	}
}

// handOver applies a release that names its successor: the tenure ends and the
// successor's begins, or neither.
func (s *State) handOver(c *item, r *Result) {
	next := item{kind: Acquire, texts: texts{key: c.key, owner: c.successor, id: c.id}, ttl: c.ttl}
	if r.Reason = s.invalidAcquire(&next); r.Reason == "" {
		r.Reason = reason(tenure.ValidateEpoch(c.epoch))
	}
	if r.Reason != "" {
		r.Code = Invalid
		return
	}
	slot, ok := s.standing(c, r)
	switch {
	case !ok:
	case s.madeBy(slot, next.owner, next.id):
		r.Code, r.Reason = Invalid, "invalid request_id: the successor's must be another than that of the tenure which ends"
	default:
		m := s.grant(slot).mode // a key stays what it was acquired as
		next.oneOff, next.unrecorded = m.oneOff(), m.unrecorded()
		s.succeed(slot, &next, r)
	}
}

// forget applies a forget.
func (s *State) forget(c *item, r *Result) {
	slot, ok := s.standing(c, r)
	if !ok {
		return
	}
	t := s.row(slot)
	if t.mode.unrecorded() {
		r.Code, r.Reason = Invalid, "invalid forget: the tenure is unrecorded"
		return
	}
	if t.forgotten > t.epoch {
		s.violated("record %q is forgotten up to epoch %d, above its epoch %d", s.key(slot), t.forgotten, t.epoch)
	}
	r.Repeated = t.forgotten == t.epoch
	s.forgetCopies(slot)
	r.Code, r.Number = Forgotten, s.number(slot)
	s.report(slot, r)
}

// forgetCopies raises the forgotten epoch of a slot that is in use to its epoch.
func (s *State) forgetCopies(slot uint32) {
	e := s.row(slot).epochs
	e.forgotten = e.epoch
	s.setEpochs(slot, e)
}

// standing returns the slot of the tenure that a command names, if it stands;
// else it fills in the refusal.
func (s *State) standing(c *item, r *Result) (uint32, bool) {
	if c.number != (Number{}) {
		return s.standingNumber(c.number, r)
	}
	slot, known := s.find(c.key)
	if known && s.held(slot) && s.named(slot, c) {
		return slot, true
	}
	if r.Reason = invalidTenure(c); r.Reason != "" {
		r.Code = Invalid
		return 0, false
	}
	r.Code = Lost
	if known {
		s.report(slot, r)
	} else {
		r.Record = s.unknown(string(c.key))
	}
	return 0, false
}

// named reports whether the command names the owner and the epoch or the
// request of a slot that is in use.
func (s *State) named(slot uint32, c *item) bool {
	if c.epoch != 0 {
		return s.row(slot).epoch == c.epoch && s.ownedBy(slot, c.owner)
	}
	return len(c.id) > 0 && s.madeBy(slot, c.owner, c.id)
}

// standingNumber is standing for a command that names a tenure by its number.
func (s *State) standingNumber(n Number, r *Result) (uint32, bool) {
	_, t := s.at(n.Slot)
	known := t != nil && t.serial == n.Serial
	if known && s.held(n.Slot) {
		return n.Slot, true
	}
	r.Code = Lost
	if known {
		s.report(n.Slot, r)
	}
	return 0, false
}

func milliseconds(ttl time.Duration) uint32 { return uint32(ttl / time.Millisecond) }

// change applies a Cluster command: all of it, or nothing if a value is
// invalid.
func (s *State) change(c *Settings, r *Result) {
	if c.Version > newestVersion {
		s.fault = fmt.Errorf("%w: the cluster was finalized to version %d, and this program knows up to %d: use a newer one", ErrUnknown, c.Version, newestVersion)
		return
	}
	if r.Reason = s.invalidSettings(c); r.Reason != "" {
		r.Code = Invalid
		return
	}
	if s.clusterID == "" {
		s.clusterID, s.largest, s.base = c.ClusterID, c.LargestTTL, c.EpochBase
		s.frozen = c.Version >= version2 // stores may hold data from an earlier cluster
	} else if c.ClusterID == "" {
		s.largest = max(s.largest, c.LargestTTL)
	}
	s.version = max(s.version, c.Version)
	if c.ClearMarker != 0 && c.ClearMarker == s.base {
		s.marked = false
	}
	if c.ResumeFloor {
		s.thaw()
	}
	s.frozen = s.frozen || c.StopFloor
	r.Code = Changed
}

func (s *State) invalidSettings(c *Settings) string {
	if c.LargestTTL != 0 && tenure.ValidateTTL(c.LargestTTL, tenure.MaxTTL) != nil {
		return fmt.Sprintf("invalid largest_ttl %v: must be a whole number of milliseconds from %v to %v", c.LargestTTL, tenure.MinTTL, tenure.MaxTTL)
	}
	switch {
	case c.ResumeFloor && c.StopFloor:
		return "invalid stop_floor: it cannot be combined with stores_known"
	case c.ResumeFloor && s.pinned:
		return "invalid stores_known: pruning has stopped the forgotten floor permanently"
	case c.ClusterID == "" && c.EpochBase != 0:
		return "invalid epoch_base: it is set together with the cluster's id, and never again"
	case c.ClusterID == "" && c.LargestTTL != 0 && s.clusterID == "":
		return "invalid largest_ttl: there is no cluster yet that could have one"
	case c.ClusterID == "" && c.LargestTTL != 0 && c.LargestTTL < s.largest:
		return fmt.Sprintf("invalid largest_ttl %v: must be %v or more: it never goes down, since tenures may have it", c.LargestTTL, s.largest)
	case c.ClusterID == "" || c.ClusterID == s.clusterID:
		return ""
	case s.clusterID != "":
		return fmt.Sprintf("invalid cluster_id %q: this is cluster %q", c.ClusterID, s.clusterID)
	case c.LargestTTL == 0:
		return "invalid largest_ttl 0s: it is set together with the cluster's id"
	}
	if err := ValidateClusterID(c.ClusterID); err != nil {
		return err.Error()
	}
	if c.EpochBase >= tenure.MaxEpoch {
		return fmt.Sprintf("invalid epoch_base %d: must be below %d", c.EpochBase, uint64(tenure.MaxEpoch))
	}
	return ""
}

// ValidateClusterID reports, as a [*tenure.InvalidError], an id that no cluster
// can have. It has the bounds of a request id.
func ValidateClusterID(id string) error {
	if tenure.ValidateRequestID(id) == nil {
		return nil
	}
	return &tenure.InvalidError{
		Field: "cluster_id",
		Value: fmt.Sprintf("%.64q", id),
		Bound: fmt.Sprintf("1 to %d bytes of UTF-8 without control characters", tenure.MaxRequestIDBytes),
	}
}
