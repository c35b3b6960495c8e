package machine

import (
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
)

// A Judgement is what this node thinks of a key at one instant.
type Judgement struct {
	fsm.Lookup
	// Grantable says that an acquire with Evidence would be granted, as far as
	// this node can tell.
	Grantable bool
	Evidence  fsm.Evidence  // what this node saw expire; zero if the key is free
	Remaining time.Duration // until the key is grantable if nobody renews
}

// Judge looks a key up and judges its expiry by the node's clock.
func (m *Machine) Judge(key string) Judgement {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.judge(m.state.Lookup(key))
}

// judge needs m.mu. A tenure of which nothing was seen, or another grant than
// the one that stands, never counts as expired.
func (m *Machine) judge(l fsm.Lookup) Judgement {
	j := Judgement{Lookup: l}
	switch number, standing := m.state.Marker(); {
	case l.Record.Held:
		seen, ok := m.sighted(l.Number.Slot, l.Record.Epoch, l.GrantIndex)
		j.Remaining = l.TTL
		if ok {
			j.Remaining = seen.left(m.cfg.Clock.Now())
		}
		j.Grantable = ok && j.Remaining == 0
		j.Evidence = fsm.Evidence{Epoch: l.Record.Epoch, GrantIndex: l.GrantIndex}
	case standing:
		j.Remaining = m.markerLeft()
		j.Grantable = j.Remaining == 0
		j.Evidence = fsm.Evidence{Marker: number}
	default:
		j.Grantable = true
	}
	if !j.Grantable {
		j.Evidence = fsm.Evidence{}
	}
	return j
}

// markerLeft returns how long the unknown tenures, for which the restore marker
// stands, may still be inside their fences. It needs m.mu.
func (m *Machine) markerLeft() time.Duration {
	_, window := m.state.MarkerWindow()
	return sighting{ttl: window, at: m.marker}.left(m.cfg.Clock.Now())
}

// Marker returns the number of the standing restore marker and how long it
// still has in this node's judgement; false if none stands.
func (m *Machine) Marker() (number uint64, left time.Duration, standing bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if number, standing = m.state.Marker(); standing {
		left = m.markerLeft()
	}
	return number, left, standing
}

// Base returns the epoch above which this cluster grants.
func (m *Machine) Base() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Base()
}

// Abandoned looks for one-off tenures that are to be dropped: nobody has renewed
// them for twice their TTL, while this node led for at least one. After an outage
// the holders' renewals come first. It looks at some slots from the given one on,
// returns the commands for at most so many tenures, and where to go on; 0 is the
// start.
func (m *Machine) Abandoned(from uint32, led time.Duration, most int) (endings []fsm.Command, next uint32) {
	const slots = 1 << 16 // some 1 ms
	m.mu.RLock()
	defer m.mu.RUnlock()
	now := m.cfg.Clock.Now()
	next = from + slots
	m.state.EachOneOff(from, next, func(l fsm.Lookup) bool {
		seen, ok := m.sighted(l.Number.Slot, l.Record.Epoch, l.GrantIndex)
		if !ok || led < l.TTL || now-seen.at < 2*l.TTL {
			return true
		}
		evidence := fsm.Evidence{Epoch: l.Record.Epoch, GrantIndex: l.GrantIndex}
		endings = append(endings, fsm.Command{Kind: fsm.Release, Key: l.Record.Key, Evidence: evidence})
		if len(endings) == most {
			next = l.Number.Slot + 1
		}
		return len(endings) < most
	})
	if next >= m.state.Slots() {
		next = 0
	}
	return endings, next
}

// OneOffs returns how many tenures that stand are one-off.
func (m *Machine) OneOffs() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.OneOffs()
}

// View returns the record of a key as this node sees it.
func (m *Machine) View(key string) tenure.View {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.view(m.state.Lookup(key))
}

// view needs m.mu.
func (m *Machine) view(l fsm.Lookup) tenure.View {
	v := tenure.View{Record: l.Record, TTL: l.TTL, Index: l.GrantIndex}
	if l.Record.Held {
		j := m.judge(l)
		v.Expired, v.Remaining = j.Grantable, j.Remaining
	}
	if l.Known && v.Remaining == 0 {
		if seen, ok := m.sighted(l.Number.Slot, l.Record.Epoch, l.GrantIndex); ok {
			v.FreeFor = max(m.cfg.Clock.Now()-seen.at-seen.ttl, 0)
		}
	}
	return v
}

// Translate gives each command that names a tenure which stands on this replica
// the tenure's number, by which a command in the log is a few bytes. A command
// of a tenure that this replica does not know carries key, owner and epoch, and
// the log decides.
func (m *Machine) Translate(cmds []fsm.Command) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	m.state.Translate(cmds)
}

// MadeBy reports whether the acquire of that owner and request id made the
// key's present tenure or its last, ended one.
func (m *Machine) MadeBy(key, owner, requestID string) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	present, last := m.state.IsRequest(key, owner, requestID)
	return present || last
}

// Cluster returns the cluster's id and largest TTL; "" before its first entry
// is applied.
func (m *Machine) Cluster() (id string, largestTTL time.Duration) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Cluster()
}

// Version returns the version of entries that the cluster was finalized to.
func (m *Machine) Version() uint8 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Version()
}

// Holds returns how many tenures of an owner stand.
func (m *Machine) Holds(owner string) int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Holds(owner)
}

// Len returns the number of records, and how many of them are held.
func (m *Machine) Len() (records, held int) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Len()
}

// Floor returns the forgotten floor and its [fsm.State.FloorState].
func (m *Machine) Floor() (epoch uint64, state string) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Floor(), m.state.FloorState()
}

// Size returns the number of records and an estimate of the heap that they use.
func (m *Machine) Size() (records int, bytes int64) {
	const sightingSize = 32
	m.mu.RLock()
	defer m.mu.RUnlock()
	records, _ = m.state.Len()
	return records, m.state.Size() + int64(records)*sightingSize
}
