package consensus

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/node/internal/lifetime"
)

// A Change adds, promotes, moves or removes one server.
type Change struct {
	submit func(r *raft.Raft, timeout time.Duration) raft.IndexFuture
}

// AddVoter adds a server with a vote, or promotes it.
func AddVoter(server raft.ServerID, addr string) *Change {
	return &Change{func(r *raft.Raft, timeout time.Duration) raft.IndexFuture {
		return r.AddVoter(server, raft.ServerAddress(addr), 0, timeout)
	}}
}

// AddNonvoter adds a server without a vote, or changes its address. A voter keeps its vote.
func AddNonvoter(server raft.ServerID, addr string) *Change {
	return &Change{func(r *raft.Raft, timeout time.Duration) raft.IndexFuture {
		return r.AddNonvoter(server, raft.ServerAddress(addr), 0, timeout)
	}}
}

// Remove removes a server.
func Remove(server raft.ServerID) *Change {
	return &Change{func(r *raft.Raft, timeout time.Duration) raft.IndexFuture {
		return r.RemoveServer(server, 0, timeout)
	}}
}

// Alter calls change with the latest configuration, and commits the Change that it returns, if any.
// The leader makes all changes here, one at a time, so each applies to the configuration that
// change has seen. Otherwise a node's update of its address could undo that node's removal.
func (rf *Raft) Alter(ctx context.Context, change func(raft.Configuration) (*Change, error)) error {
	select {
	case rf.altering <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	wanted, err := change(rf.Latest())
	if wanted == nil || err != nil {
		<-rf.altering
		return err
	}
	return rf.awaitChange(ctx, wanted.submit(rf.instance.Load(), remaining(ctx)))
}

// awaitChange waits for the future of a membership change. Raft resolves such a future even if a
// disk failure stops its main loop. The next change may start only then, also if ctx is cancelled
// earlier, because Raft publishes the new configuration only after the leader's sync.
func (rf *Raft) awaitChange(ctx context.Context, f raft.IndexFuture) error {
	done := make(chan error, 1)
	started := rf.proposals.Go(func() {
		done <- rf.awaitFuture(f)
		<-rf.altering
	})
	if !started {
		<-rf.altering
		return lifetime.ErrClosed
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-rf.life.Context().Done():
		return rf.life.Err()
	}
}

// remaining returns the time until the deadline of ctx, for Raft's methods that take a timeout.
func remaining(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return max(time.Until(deadline), time.Millisecond)
	}
	return 10 * time.Second
}
