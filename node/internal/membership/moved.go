package membership

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/moves"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/pace"
	"example.com/tenure/node/internal/storage"
)

// A moved node can leave a copy of its data directory on the old host. If that
// copy ran, one server would vote twice. Three rules prevent it:
//
//   - A directory records a move before it uses a new address.
//   - A peer records that move before the first Raft stream with it, shares it
//     with the other members, and refuses directories that lack it.
//   - A restarted node asks all reachable peers before its first Raft stream,
//     and stops permanently if its directory lacks a move that they know.

// ErrStaleCopy stops a node whose data directory lacks a move that its peers know.
var ErrStaleCopy = errors.New("stale copy of a data directory: the node has since run at another address; " +
	"retire this directory, or empty it to rejoin if the moved one is lost")

// MovesKey is separate from identityKey because older releases drop unknown
// fields when they rewrite the identity. A directory that lost its history in a
// rollback would look stale after the next upgrade.
var MovesKey = []byte("tenure.moves.v1")

// A moveRecord is the JSON value stored under MovesKey.
type moveRecord struct {
	Addr    string        `json:"addr,omitempty"` // the destination of the last move
	History moves.History `json:"history"`
	Known   moves.Latest  `json:"known,omitempty"`
}

// A moveStore keeps a moveRecord on disk. Reads never wait for the disk.
type moveStore struct {
	stable  raft.StableStore
	writing storage.Turn
	record  atomic.Pointer[moveRecord]
}

func openMoveStore(stable raft.StableStore) (*moveStore, error) {
	record := &moveRecord{History: moves.New()}
	value, err := stable.Get(MovesKey)
	if err == nil {
		err = json.Unmarshal(value, record)
	}
	if err != nil && !identity.IsNotFound(err) {
		return nil, fmt.Errorf("reading the node's address history: %w", err)
	}
	s := &moveStore{stable: stable, writing: storage.NewTurn()}
	s.record.Store(record)
	return s, nil
}

func (s *moveStore) get() *moveRecord { return s.record.Load() }

func (s *moveStore) update(change func(*moveRecord)) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	record := *s.get()
	change(&record)
	value, err := json.Marshal(record)
	if err == nil {
		err = s.stable.Set(MovesKey, value)
	}
	if err != nil {
		return fmt.Errorf("writing the node's address history: %w", err)
	}
	s.record.Store(&record)
	return nil
}

// isStale reports whether a directory of the server lacks its latest known move.
func (s *moveStore) isStale(server raft.ServerID, history moves.History) bool {
	return history.Lacks(s.get().Known[string(server)])
}

// Moves returns the data directory's own moves.
func (m *Membership) Moves() moves.History { return m.moves.get().History }

// recordOwnMove extends the directory's history if its address has changed.
func (m *Membership) recordOwnMove() error {
	last, now := cmp.Or(m.moves.get().Addr, m.self.Get().Addr), m.Addr()
	if last == now || last == "" || last == identity.RestoredAddr {
		return nil
	}
	m.log.Info("the node's address has changed; retire any copy of its data directory on the old host", "from", last, "to", now)
	return m.moves.update(func(r *moveRecord) { r.Addr, r.History = now, r.History.Append(identity.NewToken()) })
}

// maxSharedMoves limits the size of messages. Above it, a node no longer shares
// the moves of former members.
const maxSharedMoves = 256

// KnownMoves returns the moves to share with peers.
func (m *Membership) KnownMoves() moves.Latest {
	known := m.moves.get().Known
	if len(known) <= maxSharedMoves {
		return known
	}
	current := moves.Latest{}
	for _, s := range m.raft.Latest().Servers {
		current[string(s.ID)] = known[string(s.ID)]
	}
	return current
}

// LearnMoves records moves and acts on them. It stops this node if it is a stale
// copy, and disconnects it from peers that are.
func (m *Membership) LearnMoves(reported moves.Latest) error {
	var err error
	if _, changed := m.moves.get().Known.Merge(reported); changed {
		err = m.moves.update(func(r *moveRecord) { r.Known, _ = r.Known.Merge(reported) })
		m.port.Load().Disconnect(func(peer wire.Hello) bool {
			return m.moves.isStale(identity.ServerID(peer.NodeID, peer.Incarnation), peer.Moves)
		})
	}
	if m.moves.get().History.Lacks(reported[string(m.self.Get().ServerID())]) {
		m.life.Fail(ErrStaleCopy)
		return ErrStaleCopy
	}
	return err
}

// CheckStream returns why this node must not exchange Raft traffic with a peer.
func (m *Membership) CheckStream(peer wire.Hello) error {
	server, move := identity.ServerID(peer.NodeID, peer.Incarnation), peer.Moves.Last()
	if move.Seq > m.moves.get().Known[string(server)].Seq && !m.moves.isStale(server, peer.Moves) {
		if err := m.checkOriginalStopped(peer); err != nil {
			return err
		}
		if err := m.LearnMoves(moves.Latest{string(server): move}); err != nil {
			return err
		}
		m.life.Go(func() { m.meet(surveyTimeout) }) // shares the move
	}
	if m.moves.isStale(server, peer.Moves) {
		return fmt.Errorf("%s at %s: %w", peer.NodeID, peer.Addr, ErrStaleCopy)
	}
	return nil
}

// checkOriginalStopped rejects a move while the member still runs at its listed
// address. Otherwise an accidental clone would make the member a stale copy.
func (m *Membership) checkOriginalStopped(peer wire.Hello) error {
	listed, _ := identity.Find(m.raft.Latest(), peer.NodeID)
	addr := string(listed.Address)
	if addr == "" || addr == peer.Addr {
		return nil
	}
	if who, err := m.lookAt(m.life.Context(), addr); err == nil && who.Incarnation == peer.Incarnation && who.Moves.Last() != peer.Moves.Last() {
		return fmt.Errorf("%s still runs at %s, so the node at %s uses a copy of its data directory: stop the copy", peer.NodeID, addr, peer.Addr)
	}
	return m.life.Context().Err() // a probe that was cancelled says nothing about the member
}

// survey runs once after a restart. It lets the node take part in Raft unless a
// reachable peer shows that it must not run.
func (m *Membership) survey() {
	m.meet(pace.CallTimeout(m.cfg.ElectionTimeout))
	for m.life.Running() && !m.cfg.MayGrant() {
		m.life.Pause(bootstrapPoll)
	}
	if m.life.Running() {
		close(m.cleared)
	}
}

func (m *Membership) isCleared() bool {
	select {
	case <-m.cleared:
		return true
	default:
		return false
	}
}

// yieldsTo reports whether this node must stop for another process with the same
// data directory, found at addr.
func (m *Membership) yieldsTo(twin *wire.Identity, addr string) bool {
	if addr == m.listedAddr() {
		return true
	}
	// Older releases did not record moves. The longer log then shows which
	// directory the cluster has been using.
	return !m.isCleared() && twin.ListedIndex > m.raft.Status().LastIndex
}

// listedAddr returns this node's address in its newest configuration, or "".
func (m *Membership) listedAddr() string {
	self := m.self.Get()
	if listed, _ := identity.Find(m.raft.Latest(), self.ID); listed.ID == self.ServerID() {
		return string(listed.Address)
	}
	return ""
}
