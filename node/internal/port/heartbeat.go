package port

import (
	"time"

	"github.com/hashicorp/raft"
)

// A leader steps down when a majority has not responded for Raft's LeaderLeaseTimeout, which
// cannot be changed at run time. To extend that timeout, the transport ends a slow heartbeat
// call without an error, and lets the request continue. Raft takes only the time of contact from
// such a call. It commits nothing because of it, and Tenure serves no read because of it.

// A beat is one heartbeat request.
type beat struct {
	term uint64
	// since is when the first heartbeat was sent that the peer has not responded to.
	since time.Time

	done chan struct{} // closed when resp and err are set
	resp raft.AppendEntriesResponse
	err  error
}

// undialled reports whether the heartbeat has failed for lack of a connection.
func (b *beat) undialled() bool {
	select {
	case <-b.done:
		return isUndialled(b.err)
	default:
		return false
	}
}

// unansweredBeat returns the peer's latest heartbeat, or nil if the peer has responded to it.
func (t *Transport) unansweredBeat(id raft.ServerID) *beat {
	stored, _ := t.unanswered.Load(id)
	b, _ := stored.(*beat)
	return b
}

// heartbeat sends a heartbeat, or continues to wait for the one in flight.
func (t *Transport) heartbeat(id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	waited := t.quiet.await(id, t.stop)
	if waited && !t.config.Needs(id, req.Term) {
		*resp = raft.AppendEntriesResponse{} // a former leader must not delay the election
		return nil
	}
	if waited && t.config.Silenced() {
		return ErrSilenced
	}
	b := t.beatInFlight(id, target, *req)
	var check <-chan time.Time
	if t.config.Excuses != nil {
		ticker := time.NewTicker(t.config.ExcuseInterval)
		defer ticker.Stop()
		check = ticker.C
	}
	for {
		select {
		case <-b.done:
			*resp = b.resp
			return b.err
		case <-check:
			if !t.config.Silenced() && t.config.Excuses(time.Since(b.since)) {
				*resp = raft.AppendEntriesResponse{} // it confirms nothing
				return nil
			}
		}
	}
}

// beatInFlight returns the peer's unfinished heartbeat of the request's term, or starts one.
func (t *Transport) beatInFlight(id raft.ServerID, target raft.ServerAddress, req raft.AppendEntriesRequest) *beat {
	b := &beat{term: req.Term, since: time.Now(), done: make(chan struct{})}
	if last := t.unansweredBeat(id); last != nil && last.term == req.Term {
		select {
		case <-last.done:
			b.since = last.since
		default:
			return last
		}
	}
	t.unanswered.Store(id, b)
	go func() { // closing the streams ends it
		defer close(b.done)
		b.err = t.NetworkTransport.AppendEntries(id, target, &req, &b.resp)
		if b.err != nil {
			return
		}
		t.unanswered.CompareAndDelete(id, b)
		if t.config.Responded != nil {
			t.config.Responded(id)
		}
	}()
	return b
}
