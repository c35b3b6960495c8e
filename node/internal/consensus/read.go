package consensus

import (
	"context"

	"example.com/tenure"
	"example.com/tenure/internal/outcome"
	"example.com/tenure/internal/wire"
)

// ReadIndex returns the index of an entry that was appended after the call began. A node that has
// applied that entry has applied everything that was acknowledged before the call. ReadIndex
// retries until ctx is cancelled.
func (rf *Raft) ReadIndex(ctx context.Context) (uint64, error) {
	return Read(ctx, rf, "", func() (uint64, error) { return rf.tryReadIndex(ctx) })
}

// Read calls try until it succeeds, ctx is cancelled or the node stops. try must only read, so that
// a retry is safe after any error, such as a leader change.
func Read[Answer any](ctx context.Context, rf *Raft, key string, try func() (Answer, error)) (none Answer, err error) {
	for attempt := 0; ; attempt++ {
		answer, err := try()
		if err == nil {
			return answer, nil
		}
		if ended := rf.router.BackOff(ctx, attempt); ended != nil {
			return none, &tenure.UnavailableError{Key: key, Reason: "no leader confirmed the read: " + outcome.Reason(err), Err: ended}
		}
	}
}

func (rf *Raft) tryReadIndex(ctx context.Context) (uint64, error) {
	if s := rf.sequencer.Load(); s != nil {
		return s.ReadIndex(ctx)
	}
	conn, err := rf.leaderConn(ctx)
	if err != nil {
		return 0, err
	}
	var index uint64
	err = conn.Ask(ctx, wire.OpReadIndex, wire.FlagForwarded, nil, &index)
	return index, err
}

// CatchUp waits until this node has applied everything that was acknowledged
// before the call.
func (rf *Raft) CatchUp(ctx context.Context) error {
	ctx, cancel := rf.life.Bound(ctx)
	defer cancel()
	index, err := rf.ReadIndex(ctx)
	if err == nil {
		err = rf.machine.Await(ctx, index)
	}
	return AsUnavailable(err)
}
