package member

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/lock"
	"example.com/tenure/node"
)

const (
	// presencePrefix and a node's ID make the key that the node holds until its replica
	// has released its leases.
	presencePrefix = "embedded-node/"
	// leaveTimeout is how long a node that nobody needs waits for the release of that key.
	leaveTimeout = 2 * time.Second
	stopPoll     = 20 * time.Millisecond
)

// An announced is a fixed voter that holds a presence key. Its Close waits while other replicas
// that hold their keys need its vote.
type announced struct {
	*node.Node
	unseated
	cfg      Config
	presence *holder.Holder // separate, so that the program's holder has only its own keys
	leave    context.CancelFunc
	left     chan struct{} // closed when the presence key is no longer campaigned for
}

func openAnnounced(ctx context.Context, cfg Config) (*Member, error) {
	if cfg.Alone && cfg.Node.Advertise == "" && cfg.Node.Network == nil {
		cfg.Node.Listen = WithFreePort(cfg.Node.Listen)
		cfg.Node.Peers = []node.Peer{{ID: cfg.Node.ID, Addr: cfg.Node.Listen}}
	}
	n, err := openFixed(ctx, cfg)
	if err != nil {
		return nil, err
	}
	presence, err := holder.New(holder.Config{Store: n, Replica: cfg.Node.ID, TTL: cfg.TTL, Margin: cfg.Presence.Margin, Clock: cfg.Presence.Clock, DisableLifeline: true})
	if err != nil {
		return nil, errors.Join(err, n.Close())
	}
	staying, leave := context.WithCancel(context.Background())
	m := &announced{Node: n, cfg: cfg, presence: presence, leave: leave, left: make(chan struct{})}
	go m.stayPresent(staying, presencePrefix+cfg.Node.ID)
	return &Member{Role: m, Location: locationOf(n, cfg.Node), Cluster: n, Operator: m}, nil
}

func (m *announced) Init(ctx context.Context) (httpapi.InitResponse, error) {
	result, err := m.Node.Init(ctx)
	return httpapi.InitResponse{ClusterID: result.ClusterID, Created: result.Created}, err
}

func (m *announced) Recover(context.Context, httpapi.RecoverRequest) (httpapi.RecoverResponse, error) {
	return httpapi.RecoverResponse{}, &tenure.InvalidError{Field: "voters.seeds", Value: "none", Bound: "set: recover fixed voters with 'tenure restore'"}
}

// Ready also requires that the cluster grants the holder's TTL.
func (m *announced) Ready() error {
	return cmp.Or(m.Node.Ready(), m.cfg.CheckTTL(m.Status().LargestTTL))
}

// stayPresent holds the key until the presence holder or the node is closed. A killed
// predecessor may still hold it, and would count as present for a TTL. The key protects no
// data, so it is released without a proof of that process's exit.
func (m *announced) stayPresent(ctx context.Context, key string) {
	defer close(m.left)
	view, err := m.Get(ctx, key)
	if old := view.Record; err == nil && old.Held {
		m.Release(ctx, tenure.ReleaseRequest{Owner: old.Owner, Endings: []tenure.Ending{{Key: key, Epoch: old.Epoch}}})
	}
	err = lock.New(m.presence).Campaign(ctx, key, func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	})
	if ctx.Err() == nil && m.Err() == nil && !errors.Is(err, holder.ErrClosed) {
		m.cfg.Log.Warn("cannot announce this node; other replicas will not wait for it when they close", "error", err)
	}
}

// Close releases the presence key, waits while the node is needed, and closes it.
func (m *announced) Close() error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var releasing sync.WaitGroup
	releasing.Go(func() { _ = m.presence.Close(ctx) }) // otherwise the key expires
	m.awaitOthers()
	defer time.AfterFunc(leaveTimeout, cancel).Stop()
	releasing.Wait()
	m.leave()
	<-m.left
	return m.Node.Close()
}

func (m *announced) awaitOthers() {
	deadline := time.Now().Add(m.cfg.TTL)
	for m.Err() == nil && m.needed() {
		if time.Now().After(deadline) {
			m.cfg.Log.Warn("closing this node although other replicas still run; they lose their leases unless a majority of the nodes runs")
			return
		}
		time.Sleep(stopPoll)
	}
}

// needed reports whether other replicas are still present, and may lack a majority of their
// own. It reads the local state, and trusts that count only once the state shows this node's
// own release. Of two nodes that close together, the later one therefore sees both releases.
func (m *announced) needed() bool {
	status := m.Status()
	released := !m.isPresent(status.ID)
	var voters, present, presentVoters int
	for _, peer := range status.Members {
		if peer.Voter {
			voters++
		}
		if peer.ID == status.ID && !peer.Voter {
			return false
		}
		if peer.ID != status.ID && (peer.Reachable || peer.Unprobed) && m.isPresent(peer.ID) {
			present++
			if peer.Voter {
				presentVoters++
			}
		}
	}
	return present > 0 && (!released || presentVoters <= voters/2)
}

func (m *announced) isPresent(id string) bool {
	key := m.Owner(presencePrefix + id)
	return key.Held && !key.Expired
}
