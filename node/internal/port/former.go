package port

import (
	"errors"
	"slices"

	"github.com/hashicorp/raft"
)

var errDraining = errors.New("the server is no longer a member")

// DropFormer frees the connections to all servers that are not among the members. Raft would keep
// the idle ones, with 256 KiB of buffers each, until it shuts down. Calls must not overlap.
func (t *Transport) DropFormer(members []raft.Server) {
	for key := range t.streams.dialled.Range {
		server := key.(raft.ServerID)
		if !slices.ContainsFunc(members, func(s raft.Server) bool { return s.ID == server }) {
			t.drop(server)
		}
	}
}

// drop empties Raft's pool for one server. Raft can only empty all pools, which would make the
// leader depend on new connections to its followers. It does discard a connection that fails, so
// drop closes the connections and then uses each once.
func (t *Transport) drop(server raft.ServerID) {
	s := t.streams
	s.draining.Store(&server)
	defer s.draining.Store(nil)
	s.dialled.Delete(server)
	s.carrying.Delete(server)
	s.port.conns.closeThose(func(c *conn) bool { return c.stream == s && c.to == server })
	for range MaxPool {
		// Term 0 makes the request harmless on a connection that was opened concurrently.
		_ = t.NetworkTransport.RequestPreVote(server, "", &raft.RequestPreVoteRequest{}, &raft.RequestPreVoteResponse{})
	}
	t.current.Delete(server)
	t.unanswered.Delete(server)
	t.outdated.Delete(server)
}
