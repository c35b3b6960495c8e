package fsm

import (
	"time"

	"pgregory.net/rapid"

	"example.com/tenure"
)

// A model is the rules once more, as simply as they can be said: a map of
// records, no pages, no numbers but a list, nothing incremental.
type model struct {
	id      string
	largest time.Duration
	records map[string]*modelRecord
	serials uint64
	floor   uint64
	spent   uint64
	base    uint64
	marked  bool
	frozen  bool
	pinned  bool
	version uint8
}

type modelRecord struct {
	slot             uint32
	serial           uint64
	owner, request   string
	epoch, forgotten uint64
	held, oneOff     bool
	unrecorded       bool
	ttl              time.Duration
	grant            uint64
}

// told returns the record of a key as a state tells it.
func (r *modelRecord) told(key string) Record {
	return Record{Key: key, Owner: r.owner, Epoch: r.epoch, ForgottenAtEpoch: r.forgotten, Held: r.held}
}

// A verdict is what a result must say.
type verdict struct {
	code     Code
	record   modelRecord // that stands; of a key without one, where it starts
	key      string      // "" if nothing is known of what a number named
	previous Previous
	repeated bool // a forget that changed nothing
	expired  bool
}

func newModel() *model { return &model{version: FirstVersion, records: map[string]*modelRecord{}} }

func (m *model) apply(index uint64, c Command) verdict {
	if c.Kind == Cluster {
		return m.change(c.Settings)
	}
	if m.id == "" {
		return verdict{code: Invalid}
	}
	if c.Kind == Acquire {
		return m.acquire(index, c)
	}
	if c.Kind == Renew && tenure.ValidateTTL(c.TTL, m.largest) != nil {
		return verdict{code: Invalid}
	}
	next := Command{Key: c.Key, Owner: c.Successor, RequestID: c.RequestID, TTL: c.TTL}
	if c.Successor != "" && (m.invalidAcquire(next) || tenure.ValidateEpoch(c.Epoch) != nil) {
		return verdict{code: Invalid}
	}
	if c.Prune {
		return m.prune(c)
	}
	if c.Kind == Release && c.Evidence != (Evidence{}) {
		if r := m.records[c.Key]; r == nil || !r.oneOff || (Evidence{Epoch: r.epoch, GrantIndex: r.grant}) != c.Evidence {
			return verdict{code: Lost, record: m.standsFor(c.Key), key: c.Key}
		}
		v := m.vacate(c.Key)
		v.expired = true
		return v
	}
	key, ok, v := m.standing(c)
	if !ok {
		return v
	}
	r := m.records[key]
	if c.Successor != "" {
		if r.owner == next.Owner && r.request == next.RequestID {
			return verdict{code: Invalid}
		}
		next.OneOff, next.Unrecorded = r.oneOff, r.unrecorded
		return m.grant(index, next)
	}
	switch c.Kind {
	case Renew:
		r.ttl, r.grant = max(r.ttl, c.TTL), index
		return verdict{code: Renewed, record: *r, key: key}
	case Forget:
		if r.unrecorded {
			return verdict{code: Invalid}
		}
		repeated := r.forgotten == r.epoch
		r.forgotten = r.epoch
		return verdict{code: Forgotten, record: *r, key: key, repeated: repeated}
	}
	return m.vacate(key)
}

func (m *model) vacate(key string) verdict {
	r := m.records[key]
	bare := r.oneOff && r.forgotten <= m.floor
	if r.oneOff && m.version == 1 {
		r.forgotten = r.epoch
	}
	r.free()
	v := verdict{code: Released, record: *r, key: key}
	if bare {
		m.spent = max(m.spent, r.epoch)
		delete(m.records, key)
	} else if !m.frozen {
		m.dropForgotten(key)
	}
	return v
}

func (r *modelRecord) free() {
	r.held, r.oneOff, r.unrecorded, r.ttl, r.grant = false, false, false, 0, 0
}

func (m *model) prune(c Command) verdict {
	r := m.records[c.Key]
	if r == nil || (Evidence{Epoch: r.epoch, GrantIndex: r.grant}) != c.Evidence || !c.NoData && r.forgotten != m.floor {
		return verdict{code: Lost, record: m.standsFor(c.Key), key: c.Key}
	}
	if !c.NoData {
		m.frozen, m.pinned = true, true
	}
	m.spent = max(m.spent, r.epoch)
	delete(m.records, c.Key)
	if !r.held {
		return verdict{code: Changed}
	}
	r.free()
	return verdict{code: Released, record: *r, key: c.Key, expired: true}
}

func (m *model) change(s Settings) verdict {
	if s.ResumeFloor && (s.StopFloor || m.pinned) {
		return verdict{code: Invalid}
	}
	raised := s.ClusterID == "" && s.LargestTTL != 0
	if raised && (m.id == "" || s.LargestTTL < m.largest || tenure.ValidateTTL(s.LargestTTL, tenure.MaxTTL) != nil) ||
		s.ClusterID != "" && s.LargestTTL != 0 && tenure.ValidateTTL(s.LargestTTL, tenure.MaxTTL) != nil {
		return verdict{code: Invalid}
	}
	if s.ClusterID == "" && s.EpochBase != 0 || s.ClusterID != "" && m.id != "" && s.ClusterID != m.id {
		return verdict{code: Invalid}
	}
	if s.ClusterID != "" && m.id == "" {
		if len(s.ClusterID) > tenure.MaxRequestIDBytes || tenure.ValidateTTL(s.LargestTTL, tenure.MaxTTL) != nil || s.EpochBase >= tenure.MaxEpoch {
			return verdict{code: Invalid}
		}
		m.id, m.largest, m.base = s.ClusterID, s.LargestTTL, s.EpochBase
		m.frozen = s.Version == 2
	}
	m.version, m.frozen = max(m.version, s.Version), m.frozen || s.StopFloor
	if raised {
		m.largest = s.LargestTTL
	}
	if s.ClearMarker == m.base {
		m.marked = false
	}
	if s.ResumeFloor && m.frozen {
		m.frozen = false
		for key, r := range m.records {
			if r.epoch > m.base {
				m.dropForgotten(key)
			}
		}
	}
	return verdict{code: Changed}
}

func (m *model) dropForgotten(key string) {
	if r := m.records[key]; !r.held && r.forgotten == r.epoch {
		m.floor = max(m.floor, r.epoch)
		delete(m.records, key)
	}
}

func (m *model) acquire(index uint64, c Command) verdict {
	if m.invalidAcquire(c) {
		return verdict{code: Invalid}
	}
	r := m.records[c.Key]
	if r != nil && r.owner == c.Owner && r.request == c.RequestID {
		if !r.held {
			return verdict{code: Lost, record: *r, key: c.Key}
		}
		r.ttl, r.grant = max(r.ttl, c.TTL), index
		return verdict{code: Renewed, record: *r, key: c.Key}
	}
	if m.marked && c.Evidence.Marker != m.base {
		v := verdict{code: Held, record: m.standsFor(c.Key), key: c.Key}
		v.record.owner, v.record.held = "", true
		return v
	}
	if r != nil && r.held && (Evidence{Epoch: r.epoch, GrantIndex: r.grant}) != c.Evidence {
		return verdict{code: Held, record: *r, key: c.Key}
	}
	return m.grant(index, c)
}

func (m *model) invalidAcquire(c Command) bool {
	return tenure.ValidateKey(c.Key) != nil || tenure.ValidateOwner(c.Owner) != nil ||
		tenure.ValidateRequestID(c.RequestID) != nil || tenure.ValidateTTL(c.TTL, m.largest) != nil
}

func (m *model) grant(index uint64, c Command) verdict {
	v := verdict{code: Granted, key: c.Key}
	start := m.standsFor(c.Key)
	if max(start.epoch, m.base) >= tenure.MaxEpoch {
		return verdict{code: Invalid}
	}
	r := m.records[c.Key]
	fresh := r == nil || r.oneOff && r.forgotten <= m.floor
	oneOff := c.Discard || (c.OneOff || c.Unrecorded) && (fresh || m.version == 1)
	if fresh && c.Unrecorded {
		start.forgotten = 0
	}
	if r == nil {
		r = &modelRecord{slot: m.lowestSlot()}
		m.records[c.Key] = r
	} else if r.held {
		v.previous = Previous{Owner: r.owner, Epoch: r.epoch}
	}
	m.serials++
	*r = modelRecord{
		slot: r.slot, serial: m.serials, owner: c.Owner, request: c.RequestID,
		epoch: max(start.epoch, m.base) + 1, forgotten: start.forgotten,
		held: true, oneOff: oneOff, unrecorded: c.Unrecorded, ttl: c.TTL, grant: index,
	}
	if c.Evidence.Marker != 0 {
		m.marked = false
	}
	v.record = *r
	return v
}

// standsFor returns the record of a key, or where a key without one starts.
func (m *model) standsFor(key string) modelRecord {
	if r := m.records[key]; r != nil {
		return *r
	}
	return modelRecord{epoch: max(m.floor, m.spent, m.base), forgotten: m.floor}
}

func (m *model) lowestSlot() uint32 {
	used := map[uint32]bool{}
	for _, r := range m.records {
		used[r.slot] = true
	}
	slot := uint32(0)
	for used[slot] {
		slot++
	}
	return slot
}

// standing returns the key of the tenure that a command names, if it stands.
func (m *model) standing(c Command) (string, bool, verdict) {
	if c.Number != (Number{}) {
		for key, r := range m.records {
			if r.slot == c.Number.Slot && r.serial == c.Number.Serial {
				return key, r.held, verdict{code: Lost, record: *r, key: key}
			}
		}
		return "", false, verdict{code: Lost}
	}
	r := m.records[c.Key]
	byID := c.Kind == Release && c.Epoch == 0 && c.RequestID != "" && c.Successor == ""
	switch {
	case r != nil && r.held && r.owner == c.Owner && (byID && r.request == c.RequestID || !byID && r.epoch == c.Epoch):
		return c.Key, true, verdict{}
	case tenure.ValidateKey(c.Key) != nil || tenure.ValidateOwner(c.Owner) != nil,
		byID && tenure.ValidateRequestID(c.RequestID) != nil,
		!byID && tenure.ValidateEpoch(c.Epoch) != nil:
		return "", false, verdict{code: Invalid}
	}
	return "", false, verdict{code: Lost, record: m.standsFor(c.Key), key: c.Key}
}

// end is what a restore from a backup does.
func (m *model) end(base uint64, id string) *model {
	n := *m
	n.records = map[string]*modelRecord{}
	for key, r := range m.records {
		if m.version == 2 && r.oneOff && r.forgotten <= m.floor {
			continue
		}
		ended := *r
		ended.free()
		n.records[key] = &ended
	}
	n.id, n.base, n.marked, n.frozen = id, base, true, true
	return &n
}

const largestDrawn = time.Minute

var keysDrawn = []string{"", "a", "b", "tenant-1", "tenant-2", "tenant-ü", "bad\n"}

// command draws a command: mostly of a known key, and often one that fits what
// stands.
func (w *world) command(t *rapid.T) Command {
	c := Command{
		Kind:      rapid.SampledFrom([]Kind{Acquire, Acquire, Acquire, Renew, Release, Release, Forget, Cluster}).Draw(t, "kind"),
		Key:       rapid.SampledFrom(keysDrawn).Draw(t, "key"),
		Owner:     rapid.SampledFrom([]string{"o1", "o2", "o3", "\x00"}).Draw(t, "owner"),
		RequestID: rapid.SampledFrom([]string{"r1", "r2", "r3", "a longer request id", ""}).Draw(t, "id"),
	}
	if r := w.model.records[c.Key]; r != nil && rapid.IntRange(0, 3).Draw(t, "fits") > 0 {
		c.Owner, c.Epoch = r.owner, r.epoch
	} else {
		c.Epoch = rapid.Uint64Range(0, 9).Draw(t, "epoch")
	}
	switch c.Kind {
	case Acquire:
		c.TTL, c.Evidence, c.Epoch = drawTTL(t), w.evidence(t, c.Key), 0
		c.OneOff = rapid.Bool().Draw(t, "one-off")
		if w.model.version == 2 {
			flags := rapid.SampledFrom([]int{0, 0, 1, 2, 3}).Draw(t, "flags")
			c.Unrecorded, c.Discard = flags&1 != 0, flags&2 != 0
		}
	case Renew:
		c.TTL, c.RequestID = drawTTL(t), ""
	case Release:
		if e := w.evidence(t, c.Key); w.model.version == 2 && e.Epoch != 0 && rapid.Bool().Draw(t, "prune") {
			return Command{Kind: Release, Key: c.Key, Evidence: e, Prune: true, NoData: rapid.Bool().Draw(t, "no data")}
		}
		if e := w.evidence(t, c.Key); e.GrantIndex != 0 && rapid.Bool().Draw(t, "expired") {
			return Command{Kind: Release, Key: c.Key, Evidence: e}
		}
		if rapid.IntRange(0, 2).Draw(t, "hand over") == 0 {
			c.Successor, c.TTL = rapid.SampledFrom([]string{"o1", "o2", "o3", "\x00"}).Draw(t, "successor"), drawTTL(t)
			return c
		}
		if rapid.Bool().Draw(t, "by id") && c.RequestID != "" {
			c.Epoch = 0
		} else {
			c.RequestID = ""
		}
	case Forget:
		c.RequestID = ""
	case Cluster:
		return Command{Kind: Cluster, Settings: w.settings(t)}
	}
	if c.Kind != Acquire && len(w.numbers) > 0 && rapid.Bool().Draw(t, "by number") {
		return Command{Kind: c.Kind, TTL: c.TTL, Number: rapid.SampledFrom(w.numbers).Draw(t, "number")}
	}
	return c
}

func drawTTL(t *rapid.T) time.Duration {
	return rapid.SampledFrom([]time.Duration{
		time.Second, 100 * time.Millisecond, 30 * time.Second, largestDrawn,
		0, 99 * time.Millisecond, largestDrawn + time.Millisecond,
	}).Draw(t, "ttl")
}

func (w *world) evidence(t *rapid.T, key string) Evidence {
	r := w.model.standsFor(key)
	return rapid.SampledFrom([]Evidence{
		{},
		{Epoch: r.epoch, GrantIndex: r.grant},
		{Epoch: r.epoch, GrantIndex: r.grant + 1},
		{Epoch: r.epoch + 1, GrantIndex: r.grant},
		{Marker: w.model.base},
		{Marker: w.model.base + 1},
	}).Draw(t, "evidence")
}

func (w *world) settings(t *rapid.T) Settings {
	return rapid.SampledFrom([]Settings{
		{},
		{ClusterID: w.model.id, LargestTTL: time.Hour},
		{ClusterID: "another", LargestTTL: time.Hour},
		{LargestTTL: time.Hour},
		{ClearMarker: w.model.base},
		{ClearMarker: w.model.base + 1},
		{ResumeFloor: true},
		{Version: 2},
		{StopFloor: w.model.version == 2},
		{StopFloor: w.model.version == 2, ResumeFloor: true},
		{ResumeFloor: true, ClearMarker: w.model.base},
	}).Draw(t, "settings")
}
