package consensus

import (
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/leader"
	"example.com/tenure/internal/machine"
	"example.com/tenure/node/internal/lifetime"
	"example.com/tenure/node/internal/pace"
)

// A proposer hands entries to Raft during one leadership.
type proposer struct {
	owner    *Raft
	raft     *raft.Raft
	refusals refusals
}

// refusals tracks consecutive entries that Raft refused because of a leadership transfer.
type refusals struct {
	mu     sync.Mutex
	last   time.Duration // last is the node's uptime at the latest refusal, or 0 if there is none.
	lasted time.Duration // lasted is how long the refusals have lasted, without gaps above transferPause.
}

// enqueueTimeout limits how long Raft's main loop may take to accept an entry.
const enqueueTimeout = time.Second

// awaitFuture returns the future's error, or raft.ErrRaftShutdown once the node
// has shut down.
//
// At shutdown, Raft drops the futures of committed entries that await the FSM
// (hashicorp/raft#498), and Error cannot be cancelled. Its futures do have an
// exported ShutdownCh field for that purpose. Raft leaves it unset for log
// entries, and only reflection reaches it, because their type is unexported.
func (rf *Raft) awaitFuture(future raft.Future) error {
	if v := reflect.Indirect(reflect.ValueOf(future)); v.Kind() == reflect.Struct {
		if field := v.FieldByName("ShutdownCh"); field.CanSet() && field.Type() == reflect.TypeOf(rf.cfg.TornDown) {
			field.Set(reflect.ValueOf(rf.cfg.TornDown))
		}
	}
	return future.Error()
}

// propose submits an entry. The returned channel receives one outcome.
func (p *proposer) propose(entry []byte) <-chan leader.Outcome {
	out := make(chan leader.Outcome, 1)
	started := p.owner.proposals.Go(func() {
		began := time.Now()
		future := p.raft.Apply(entry, enqueueTimeout)
		err := p.owner.awaitFuture(future)
		if err == nil {
			if applied, ok := future.Response().(*machine.Applied); ok {
				p.owner.commits.Observe(time.Since(began))
				p.taken()
				out <- leader.Outcome{Applied: applied}
				return
			}
			err = errors.New("committed, but this node could not apply it")
		}
		out <- p.outcome(err)
	})
	if !started {
		out <- leader.Outcome{Err: lifetime.ErrClosed, Over: true}
	}
	return out
}

// outcome classifies an error of Raft. When in doubt, the entry may have been applied.
func (p *proposer) outcome(err error) leader.Outcome {
	switch {
	case errors.Is(err, raft.ErrNotLeader):
		return leader.Outcome{Err: err, Over: true}
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return leader.Outcome{Err: err}
	case errors.Is(err, raft.ErrLeadershipTransferInProgress):
		p.watchTransfer()
		return leader.Outcome{Err: err}
	default:
		return leader.Outcome{Err: err, MaybeApplied: true, Over: true}
	}
}

// transferPatience is the minimum time for which a leader may refuse entries because of a
// transfer. A transfer can hang permanently (hashicorp/raft#696). The node then stops, so that
// the others elect a leader.
const (
	transferPatience = 10 * time.Second
	// transferPause is the longest gap between two refusals that counts toward that time. The
	// transfer may have ended during a longer one.
	transferPause = transferPatience / 2
)

// taken resets the refusals, because Raft has accepted an entry.
func (p *proposer) taken() {
	p.refusals.mu.Lock()
	defer p.refusals.mu.Unlock()
	p.refusals.last, p.refusals.lasted = 0, 0
}

// watchTransfer records that Raft has refused an entry because of a transfer, and stops the node if
// the refusals have lasted too long.
func (p *proposer) watchTransfer() {
	now := p.owner.life.Uptime() + 1
	patience := max(transferPatience, pace.Longest(p.owner.cfg.ElectionTimeout)*5/2) // a transfer can take two timeouts
	if p.refusals.note(now) > patience {
		p.owner.life.Fail(fmt.Errorf("this leader has refused all entries for %v because of a stuck transfer of leadership: restart the node", patience))
	}
}

// note records a refusal, and returns how long Raft has refused all entries, excluding long
// gaps.
func (r *refusals) note(now time.Duration) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if since := now - r.last; r.last != 0 && since > 0 && since <= transferPause {
		r.lasted += since
	}
	r.last = max(r.last, now)
	return r.lasted
}
