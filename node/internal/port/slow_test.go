package port

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// bareTransport returns a transport without a Raft.
func (c *cluster) bareTransport(id string, config TransportConfig) *Transport {
	config.Find = find
	config.Silenced = func() bool { return false }
	config.CheckEntries = func([]*raft.Log) error { return nil }
	transport := open(c.t, Config{Network: c.net.Host(id), Listen: addrOf(id), Self: self(id), Serve: echo}).NewTransport(config)
	c.t.Cleanup(func() { transport.Close() })
	return transport
}

// unwritableTerm is a pending term on a broken disk.
type unwritableTerm struct{}

func (unwritableTerm) TermPending() bool { return true }

func (unwritableTerm) StoreTerm() error { return syscall.EIO }

func TestNothingIsSentBeforeTheTermIsStored(t *testing.T) {
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		healthy := c.bareTransport("n2", TransportConfig{})
		broken := c.bareTransport("n3", TransportConfig{Terms: unwritableTerm{}})
		go func() {
			rpc := <-broken.Consumer()
			rpc.Respond(&raft.AppendEntriesResponse{Term: 7, Success: true}, nil)
		}()
		var resp raft.AppendEntriesResponse
		err := healthy.AppendEntries(serverID("n3"), "", &raft.AppendEntriesRequest{Term: 7, PrevLogEntry: 1}, &resp)
		if err == nil || err.Error() != syscall.EIO.Error() || resp.Success {
			t.Errorf("response: got %+v, %v; want the disk's error", resp, err)
		}
		err = broken.RequestVote(serverID("n2"), "", &raft.RequestVoteRequest{Term: 8}, new(raft.RequestVoteResponse))
		if !errors.Is(err, syscall.EIO) {
			t.Errorf("vote request: got %v, want the disk's error", err)
		}
	})
}

func TestExcusedFollowerConfirmsNothing(t *testing.T) {
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		leader := c.bareTransport("n2", TransportConfig{
			Excuses:        func(silence time.Duration) bool { return silence < 350*time.Millisecond },
			ExcuseInterval: 100 * time.Millisecond,
		})
		c.bareTransport("n3", TransportConfig{Timeout: time.Hour}) // it never responds
		entries := &raft.AppendEntriesRequest{Term: 7, Entries: []*raft.Log{{Index: 1, Term: 7}}}
		if leader.AppendEntries(serverID("n3"), "", entries, new(raft.AppendEntriesResponse)) == nil {
			t.Error("a request with entries was excused")
		}
		for i, excused := range []bool{true, true, true, false, false} {
			resp := raft.AppendEntriesResponse{Success: true} // Raft reuses the previous response
			err := leader.AppendEntries(serverID("n3"), "", &raft.AppendEntriesRequest{Term: 7}, &resp)
			if (err == nil) != excused || resp.Success {
				t.Errorf("heartbeat %d: got %+v, %v", i, resp, err)
			}
		}
	})
}
