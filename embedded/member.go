package embedded

import (
	"context"
	"errors"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/lock"
	"example.com/tenure/node"
)

const (
	// presencePrefix and a node's ID make the key that the node holds until its replica
	// has released its leases.
	presencePrefix = "embedded-node/"
	// leaveTimeout limits the release of that key, which fails without a majority.
	leaveTimeout = 2 * time.Second
	stopPoll     = 20 * time.Millisecond
)

// A member is a node that keeps running at shutdown while other replicas need its vote.
type member struct {
	*node.Node
	log      *logqueue.Logger
	ttl      time.Duration
	presence *holder.Holder // separate, so that the program's holder has only its own keys
	left     chan struct{}  // closed when the presence key is no longer campaigned for
}

func openMember(ctx context.Context, cfg Config) (*member, error) {
	m := &member{log: logqueue.New(cfg.Node.Logger), ttl: cfg.Holder.TTL, left: make(chan struct{})}
	cfg.Node.Logger = m.log
	var err error
	m.Node, err = node.Open(ctx, cfg.Node)
	if err != nil {
		return nil, err
	}
	m.presence, err = holder.New(holder.Config{Store: m.Node, Replica: cfg.Node.ID, TTL: m.ttl, Clock: cfg.Holder.Clock, DisableLifeline: true})
	if err != nil {
		return nil, errors.Join(err, m.Node.Close())
	}
	go m.stayPresent(presencePrefix + cfg.Node.ID)
	return m, nil
}

// stayPresent holds the key until the presence holder or the node is closed.
func (m *member) stayPresent(key string) {
	defer close(m.left)
	err := lock.New(m.presence).Campaign(context.Background(), key, func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	})
	if m.Err() == nil && !errors.Is(err, holder.ErrClosed) {
		m.log.Warn("cannot announce this node; other replicas will not wait for it when they close", "error", err)
	}
}

// Close releases the presence key, waits while the node is needed, and closes it.
func (m *member) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	err := m.presence.Close(ctx)
	<-m.left
	if err == nil { // otherwise there is no majority left to preserve
		m.awaitOthers()
	}
	return m.Node.Close()
}

func (m *member) awaitOthers() {
	deadline := time.Now().Add(m.ttl)
	for m.Err() == nil && m.needed() {
		if time.Now().After(deadline) {
			m.log.Warn("closing this node although other replicas still run; they lose their leases unless a majority of the nodes runs")
			return
		}
		time.Sleep(stopPoll)
	}
}

// needed reports whether other replicas are still present, and lack a majority of their
// own. It reads the local state, which first has to show this node's own release. Of two
// nodes that close together, the one whose release is later therefore sees both.
func (m *member) needed() bool {
	status := m.Status()
	var voters, present, presentVoters int
	for _, peer := range status.Members {
		if peer.Voter {
			voters++
		}
		key := m.Owner(presencePrefix + peer.ID)
		held := key.Held && !key.Expired
		switch {
		case peer.ID == status.ID && !peer.Voter:
			return false
		case peer.ID == status.ID && held && key.Owner == m.presence.Owner():
			return true
		case peer.ID != status.ID && held && (peer.Reachable || peer.Unprobed):
			present++
			if peer.Voter {
				presentVoters++
			}
		}
	}
	return present > 0 && presentVoters <= voters/2
}
