// Package moves distinguishes a node's data directory from copies that it left
// behind on other hosts. It does no I/O.
//
// A directory appends a random [Move] to its [History] whenever it starts under a
// new address. Peers remember each server's [Latest] move. A directory whose
// history lacks that move is stale, however often it has moved itself.
package moves

import (
	"maps"
	"slices"
)

// A Move is one change of a directory's address. The zero Move is the directory's
// creation.
type Move struct {
	Seq   uint64 `json:"seq,omitempty"`
	Token string `json:"token,omitempty"`
}

// A History lists a directory's most recent moves, oldest first. It is empty for
// a node whose release does not record moves.
type History []Move

// maxHistory keeps a History small enough for a connection handshake.
const maxHistory = 32

// New returns the history of a directory that has never moved.
func New() History { return History{{}} }

// Last returns the newest move.
func (h History) Last() Move {
	if len(h) == 0 {
		return Move{}
	}
	return h[len(h)-1]
}

// Append returns a copy of h with one more move.
func (h History) Append(token string) History {
	h = append(slices.Clip(h), Move{Seq: h.Last().Seq + 1, Token: token})
	return h[max(len(h)-maxHistory, 0):]
}

// Lacks reports whether the directory provably did not make the move. A history
// proves nothing about moves older than its first entry.
func (h History) Lacks(m Move) bool {
	return len(h) > 0 && m.Seq >= h[0].Seq && !slices.Contains(h, m)
}

// Latest maps Raft server IDs to their newest known move.
type Latest map[string]Move

// Merge returns the newer move of each server, and whether other had any newer
// one. It modifies neither map.
func (l Latest) Merge(other Latest) (merged Latest, changed bool) {
	merged = l
	for server, m := range other {
		if m.Seq <= l[server].Seq {
			continue
		}
		if !changed {
			merged, changed = Latest{}, true
			maps.Copy(merged, l)
		}
		merged[server] = m
	}
	return merged, changed
}
