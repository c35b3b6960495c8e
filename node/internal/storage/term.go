package storage

import "encoding/binary"

// Raft stores a vote in three calls: the current term, the vote's term and the candidate. Each
// would cost two syncs, so the first two only change memory, and the third writes all of them.
// A crash therefore cannot separate a vote's term from its candidate.
//
// A new term without a vote is written before it has an effect that outlives the process. The
// stores write it before they change the log or create a snapshot. The transport must call
// [Guarded.StoreTerm] before it responds to a request or asks for a vote.
const (
	keyLastVoteTerm = "LastVoteTerm"
	keyLastVoteCand = "LastVoteCand"
)

// raftStable is the guarded stable store as Raft uses it. Only Raft's main loop calls it. Each
// change first waits for the backlog, so that no entry reaches the disk in a later term.
type raftStable struct {
	stable   guardedStable
	term     uint64 // as Raft last set it
	voteTerm uint64 // of the vote whose candidate comes next
}

func (s *raftStable) Set(key, value []byte) error {
	if err := s.stable.g.backlog.drain(); err != nil {
		return exitIfDown(err)
	}
	changes := map[string][]byte{string(key): bytesValue(value)}
	if string(key) == keyLastVoteCand {
		changes[keyLastVoteTerm] = numberValue(s.voteTerm)
	}
	return exitIfDown(s.stable.g.storeValues(changes))
}

func (s *raftStable) SetUint64(key []byte, n uint64) error {
	g := s.stable.g
	if err := g.backlog.drain(); err != nil {
		return exitIfDown(err)
	}
	switch string(key) {
	case string(keyCurrentTerm):
		previous := s.term
		s.term = n
		if previous == 0 { // Raft starts, which must fail on a disk that accepts no writes
			return exitIfDown(s.stable.SetUint64(key, n))
		}
		if n != previous {
			g.pendingTerm.Store(n)
		}
	case keyLastVoteTerm:
		s.voteTerm = n
	default:
		return exitIfDown(s.stable.SetUint64(key, n))
	}
	return exitIfDown(g.Err())
}

func (s *raftStable) Get(key []byte) ([]byte, error) {
	value, err := s.stable.Get(key)
	return value, exitIfDown(err)
}

// GetUint64 reads from the disk. Raft reads its current term only when it starts.
func (s *raftStable) GetUint64(key []byte) (uint64, error) {
	n, err := s.stable.GetUint64(key)
	return n, exitIfDown(err)
}

// TermPending reports whether Raft's current term may not be on the disk yet. It does not block.
func (g *Guarded) TermPending() bool { return g.pendingTerm.Load() != 0 }

// StoreTerm blocks until Raft's current term is on the disk.
func (g *Guarded) StoreTerm() error {
	if !g.TermPending() {
		return nil
	}
	return g.storeValues(nil)
}

func bytesValue(b []byte) []byte { return append([]byte{kindBytes}, b...) }

func numberValue(n uint64) []byte { return binary.BigEndian.AppendUint64([]byte{kindNumber}, n) }
