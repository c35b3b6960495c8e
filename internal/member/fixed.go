package member

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"

	"example.com/tenure/client"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/launch"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

// openFixed opens a node with fixed peers.
func openFixed(ctx context.Context, cfg Config) (*node.Node, error) {
	if cfg.Alone {
		cfg.Log.Warn("this replica has no seeds, so it runs alone in a cluster of its own; that suits only development", "to_join_others", cfg.Terms.ToJoin)
	}
	return cfg.Terms.Open(ctx, cfg.Node)
}

// locationOf lists the valid addresses of the node, of its members and of its configured peers, once each.
func locationOf(n *node.Node, cfg node.Config) Location {
	var members []string
	for _, m := range n.Status().Members {
		members = append(members, m.Addr)
	}
	at := Location{ID: cfg.ID, Addrs: []string{n.Addr()}}
	for _, addr := range append(members, launch.PeerAddrs(cfg)...) {
		if wire.ValidateAddr("addrs", addr, true) == nil && !slices.Contains(at.Addrs, addr) {
			at.Addrs = append(at.Addrs, addr)
		}
	}
	return at
}

// openWithClient connects to fixed voters, and starts the replica's node if it is one of them.
func openWithClient(ctx context.Context, cfg Config) (*Member, error) {
	cluster, err := client.Dial(*cfg.Client)
	if err != nil {
		return nil, err
	}
	if cfg.ClientOnly {
		cfg.Terms.CheckPeers(node.Config{ID: cfg.Node.ID, Peers: cfg.Node.Peers, Logger: cfg.Log})
		if len(cfg.Node.Peers) > 0 {
			cfg.Log.Info("this replica is a client and does not vote, because --peers does not list it", "id", cfg.Node.ID)
		}
		return &Member{Role: clientOnly{Closer: cluster}, Location: Location{cfg.Node.ID, cfg.Client.Addrs}, Cluster: cluster}, nil
	}
	n, err := openFixed(ctx, cfg)
	if err != nil {
		return nil, errors.Join(err, cluster.Close())
	}
	return &Member{
		Role:     &draining{Node: n, cfg: cfg, client: cluster},
		Location: locationOf(n, cfg.Node),
		Cluster:  cluster, OnlyVoter: len(cfg.Client.Addrs) == 1,
	}, nil
}

// unseated has the defaults of the roles without seats. All checks of the seats pass.
type unseated struct{}

func (unseated) HandOver()                         {}
func (unseated) Leave(context.Context) error       { return nil }
func (unseated) Lineage() httpapi.Lineage          { return httpapi.Lineage{} }
func (unseated) Referral() *wire.Referral          { return nil }
func (unseated) Alive() error                      { return nil }
func (unseated) CheckFollowed() error              { return nil }
func (unseated) CheckRecord(context.Context) error { return nil }
func (unseated) CheckPermit() error                { return nil }

// clientOnly is the role of a replica without a node.
type clientOnly struct {
	unseated
	io.Closer // the client
}

func (clientOnly) Ready() error                 { return nil }
func (clientOnly) Done() <-chan struct{}        { return nil }
func (clientOnly) Err() error                   { return nil }
func (clientOnly) WriteMetrics(io.Writer) error { return nil }

// WithFreePort replaces port 0 in the address of a replica that runs alone, because a node must
// know its own address before it listens. It returns any other address unchanged.
func WithFreePort(addr string) string {
	if !strings.HasSuffix(addr, ":0") {
		return addr
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return addr // The caller refuses port 0.
	}
	defer l.Close()
	return l.Addr().String()
}
