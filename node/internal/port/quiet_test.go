package port

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/wire/wiretest"
)

func TestAcceptedRequestsReplaceHeartbeats(t *testing.T) {
	for _, leads := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			const quietFor = 100 * time.Millisecond
			network := wiretest.NewNet()
			start := func(id string) *Transport {
				p := open(t, Config{Network: network.Host(id), Listen: addrOf(id), Self: self(id), Serve: echo})
				transport := p.NewTransport(TransportConfig{Find: find, QuietFor: quietFor,
					Silenced: func() bool { return false }, Needs: func(raft.ServerID, uint64) bool { return leads }})
				t.Cleanup(func() { transport.Close() })
				return transport
			}
			leader, follower := start("n1"), start("n2")
			var heartbeats atomic.Int64
			go acceptAll(follower, &heartbeats)
			request := func(commit uint64) {
				req := &raft.AppendEntriesRequest{RPCHeader: header("n1"), Term: 7, PrevLogEntry: commit, LeaderCommitIndex: commit}
				if err := leader.AppendEntries(serverID("n2"), "n2:7400", req, new(raft.AppendEntriesResponse)); err != nil {
					t.Error(err)
				}
			}
			request(1)
			go request(0)
			for range 10 {
				request(1)
				time.Sleep(quietFor - time.Millisecond)
			}
			if heartbeats.Load() != 0 {
				t.Error("a heartbeat was sent between accepted requests")
			}
			time.Sleep(2 * time.Millisecond)
			if sent := heartbeats.Load() == 1; sent != leads {
				t.Errorf("the node leads: %t; the heartbeat was sent: %t", leads, sent)
			}
		})
	}
}

func acceptAll(follower *Transport, heartbeats *atomic.Int64) {
	for {
		select {
		case rpc := <-follower.Consumer():
			if isHeartbeat(rpc.Command.(*raft.AppendEntriesRequest)) {
				heartbeats.Add(1)
			}
			rpc.Respond(&raft.AppendEntriesResponse{Term: 7, Success: true}, nil)
		case <-follower.stop:
			return
		}
	}
}
