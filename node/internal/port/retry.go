package port

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// Each error that Raft sees doubles its pause before the follower's next request, up to 10 s, and
// nothing ends that pause. If another voter failed meanwhile, the cluster would commit nothing. The
// transport therefore reports no error for as long as a follower is unreachable or unresponsive.
// A follower that responds and still fails keeps Raft's pauses, which limit the traffic.

// reachPoll is how often the transport checks whether a follower has returned.
const reachPoll = 50 * time.Millisecond

// reach repeats a request while the peer cannot be dialled. The request has reached no one, so
// sending it late is no different from a slow network.
func (t *Transport) reach(peer raft.ServerID, term uint64, send func() error) error {
	for {
		err := send()
		if !isUndialled(err) || !t.pause(peer, term) {
			return err
		}
	}
}

// awaitHeartbeat delays the report of a failed request while the follower does not respond to
// heartbeats either, as when its disk hangs. It sends nothing. Once the follower cannot be dialled,
// the wait ends, because reach notices its return sooner than a heartbeat does.
func (t *Transport) awaitHeartbeat(peer raft.ServerID, term uint64) {
	failed := time.Now()
	for {
		b := t.unansweredBeat(peer)
		if b == nil || b.since.After(failed) || b.undialled() || !t.pause(peer, term) {
			return
		}
	}
}

// pause waits for reachPoll. It returns false if this leader must stop waiting for the peer.
func (t *Transport) pause(peer raft.ServerID, term uint64) bool {
	if !t.config.Needs(peer, term) || t.config.Silenced() || t.config.Resigned(term) {
		return false
	}
	select {
	case <-time.After(reachPoll):
		return true
	case <-t.stop:
		return false
	}
}

func isUndialled(err error) bool {
	var undialled *dialError
	return errors.As(err, &undialled)
}

// again sends a request for a vote on another connection when one broke at once.
// Those for votes lie idle from election to election, and if the peer was
// restarted meanwhile all of them are broken; without another try the election
// would be lost to that. Asking twice for a vote is asking once. The same holds for
// entries, whose failure would count against the leader.
func (t *Transport) again(peer raft.ServerID, send func() error) error {
	started := time.Now()
	for range MaxPool {
		err := send()
		if err == nil || isUndialled(err) || time.Since(started) > t.config.TimeoutFor(peer)/4 {
			return err
		}
	}
	return send()
}
