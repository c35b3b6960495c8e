package consensus

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/lifetime"
)

// Transfer moves the leadership to a voter, or to any other one if id is empty. It first
// commits a log entry, because a deposed leader may still believe that it leads, and may
// have an outdated configuration.
func (rf *Raft) Transfer(ctx context.Context, id string, hops int) error {
	return rf.AtLeader(ctx, hops, wire.OpTransfer, id, nil, func(ctx context.Context) error {
		asked := time.Now()
		_, c, err := rf.ConfirmedMembers(ctx)
		if err != nil {
			return err
		}
		server, voters := identity.Find(c, id)
		switch {
		case id == rf.cfg.ID:
			return nil
		case id == "" && voters < 2:
			return &tenure.UnavailableError{Reason: "there is no other voter that could lead"}
		case id != "" && (server.ID == "" || server.Suffrage != raft.Voter):
			return &tenure.InvalidError{Field: "id", Value: fmt.Sprintf("%q", id), Bound: "the id of a voter"}
		}
		heir, err := rf.awaitHeir(ctx, c, id, asked)
		if err != nil {
			return err
		}
		rf.instance.Load().LeadershipTransferToServer(heir.ID, heir.Address)
		return rf.awaitTransfer(ctx, id)
	})
}

// awaitHeir waits until the given voter, or any other if id is empty, has confirmed all
// committed entries after since. Raft would also start a transfer to an unreachable voter, and
// a second such transfer never ends (hashicorp/raft#696).
func (rf *Raft) awaitHeir(ctx context.Context, c raft.Configuration, id string, since time.Time) (raft.Server, error) {
	ctx, cancel := context.WithTimeout(ctx, max(heirPatience, rf.Timeouts().Election))
	defer cancel()
	for {
		heir, current := rf.heir(c, id)
		switch {
		case current.After(since):
			return heir, nil
		case rf.sequencer.Load() == nil:
			return raft.Server{}, rf.NotLeader()
		}
		lifetime.Pause(ctx, transferPoll)
		if err := ctx.Err(); err != nil {
			return raft.Server{}, &tenure.UnavailableError{Reason: fmt.Sprintf("%s can't lead now: it is unreachable or has not caught up", cmp.Or(id, "any other voter")), Err: err}
		}
	}
}

// transferPoll is how often a transfer checks its progress.
const transferPoll = 10 * time.Millisecond

// heirPatience is how long a transfer waits for its target, unless the election timeout is longer.
// It is shorter than the CLI's default timeout, so that the operator sees the cause of a failure.
const heirPatience = 3 * time.Second

// heir returns the given voter, and when it last confirmed all committed entries. If id is
// empty, it returns the other voter that did so most recently.
func (rf *Raft) heir(c raft.Configuration, id string) (heir raft.Server, current time.Time) {
	for _, s := range c.Servers {
		of, _ := identity.SplitServerID(s.ID)
		at := rf.transport.Current(s.ID)
		if s.Suffrage == raft.Voter && of != rf.cfg.ID && (id == "" || id == of) && !at.Before(current) {
			heir, current = s, at
		}
	}
	return heir, current
}

// transferTimeouts is how many election timeouts a transfer may take: Raft gives
// the other node one to catch up and one to be elected.
const transferTimeouts = 3

// awaitTransfer waits until the given node leads, or any other if want is empty. It does not
// use Raft's future, which never resolves after a disk failure, and which reports any loss of
// leadership as a success.
func (rf *Raft) awaitTransfer(ctx context.Context, want string) error {
	patience := transferTimeouts * rf.Timeouts().Election
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		switch id, _ := rf.Leader(); {
		case id == "" || id == rf.cfg.ID: // No other node leads yet.
		case want == "" || id == want:
			return nil
		default:
			return &tenure.UnavailableError{MaybeApplied: true, Reason: fmt.Sprintf("leadership went to %s, not to %s: transfer it again", id, want)}
		}
		select {
		case <-rf.life.Context().Done():
			return &tenure.UnavailableError{MaybeApplied: true, Reason: "leadership was not handed over", Err: rf.life.Err()}
		default:
		}
		lifetime.Pause(ctx, transferPoll)
		if err := ctx.Err(); err != nil {
			return &tenure.UnavailableError{MaybeApplied: true, Reason: fmt.Sprintf("no other node took the leadership within %v", patience), Err: err}
		}
	}
}

const (
	handOverTime = time.Second
	handOverPoll = 2 * time.Millisecond
)

// HandOver transfers the leadership before this node closes, so that the cluster need not wait for
// an election timeout. It makes one attempt, with a time limit.
func (rf *Raft) HandOver() {
	r := rf.instance.Load()
	if r == nil || rf.life.Err() != nil || r.State() != raft.Leader || rf.Voters() < 2 || rf.guard.Stalled() {
		return
	}
	// Raft's own choice of a target could be a voter that has died since the last entry, so this node
	// keeps leading until a voter responds, and chooses that voter. It then polls Raft's state, because
	// the transfer's future never resolves if the main loop is blocked on a failed disk.
	ctx, cancel := context.WithTimeout(rf.life.Context(), lifetime.Grid)
	defer cancel()
	_, _ = rf.awaitHeir(ctx, rf.Latest(), "", time.Now()) // After a timeout, the voter that responded last is the target.
	heir, _ := rf.heir(rf.Latest(), "")
	r.LeadershipTransferToServer(heir.ID, heir.Address)
	deadline := time.Now().Add(handOverTime)
	for r.State() == raft.Leader {
		if time.Now().After(deadline) {
			rf.log.Warn("leadership transfer timed out; closing anyway")
			return
		}
		time.Sleep(handOverPoll)
	}
	rf.log.Info("handed leadership over")
}

// TransferTime returns how long a transfer can take.
func (rf *Raft) TransferTime() time.Duration {
	return heirPatience + transferTimeouts*rf.Timeouts().Election
}
