// Package launch starts the nodes of package embedded, of package service and of
// 'tenure serve', so that all three have the same flags and the same warnings.
package launch

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"example.com/tenure/internal/input"
	"example.com/tenure/internal/settings"
	"example.com/tenure/node"
)

const (
	// maxVoters is the size above which more voters only slow the cluster down.
	maxVoters = 7
	// checkInterval is how often a running node's voters are compared with its peers.
	checkInterval = 5 * time.Second
	// lookupTimeout limits a name lookup that only leads to a warning.
	lookupTimeout = 5 * time.Second
)

// Terms are the names under which a user knows the settings. Errors and warnings use them.
type Terms struct {
	ID, Peers, Listen string
	ManualBootstrap   string
	// TLS is empty if plain text beyond loopback needs the user's explicit consent.
	TLS string

	// The remaining fields are only for a replica, which can have seats.
	Seeds, Count, Domain, Advertise, TTL string

	NoSeeds    string // how an error shows missing seeds
	WithDomain string // why a replica with a failure domain needs seeds
	ToJoin     string // the advice for a replica that runs alone
}

// The terms of the three ways to start a node.
var (
	Embedded = Terms{
		ID: "Node.ID", Peers: "Node.Peers", Listen: "Node.Listen", ManualBootstrap: "Node.ManualBootstrap", TLS: "Node.TLS",
		Seeds: "voters.seeds", Count: "voters.count", Domain: "voters.domain", Advertise: "Node.Advertise", TTL: "Holder.TTL",
		NoSeeds: "none", WithDomain: "a failure domain, or each replica would own every key", ToJoin: "set Voters.Seeds",
	}
	Service = Terms{
		ID: "--id", Peers: "--peers", Listen: "--node-listen", ManualBootstrap: "--bootstrap manual",
		Seeds: "--seeds", Count: "--voters", Domain: "--failure-domain", Advertise: "--node-advertise", TTL: "--ttl (Options.TTL)",
		NoSeeds: `""`, WithDomain: "--failure-domain, or each replica would run alone", ToJoin: "set --seeds or --peers",
	}
	Serve = Terms{ID: "--id", Peers: "--peers", Listen: "--listen", ManualBootstrap: "--bootstrap manual"}
)

// Open opens a node with fixed peers, and logs what is valid in cfg but may be a mistake.
// The logger must not be nil, and must not block.
func (t Terms) Open(ctx context.Context, cfg node.Config) (*node.Node, error) {
	cfg.ManualBootstrap = cfg.ManualBootstrap || HadSeats(cfg.Dir) // a former spare's node is empty, but its cluster exists
	n, err := node.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	t.CheckPeers(cfg)
	exposed := !settings.IsLoopback(cfg.Listen) && usesTCP(cfg)
	if exposed && cfg.TLS == nil && t.TLS != "" {
		cfg.Logger.Warn("the node accepts plain text beyond loopback, so anyone who connects has every right; set "+t.TLS, "listen", cfg.Listen)
	}
	go t.watch(n, cfg)
	return n, nil
}

// SeatsFile is the file in which a replica with seeds records its cluster.
const SeatsFile = "seats.json"

// HadSeats reports whether a data directory has belonged to a cluster with voter seats.
func HadSeats(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, SeatsFile))
	return dir != "" && err == nil
}

func usesTCP(cfg node.Config) bool { return cfg.Network == nil || cfg.Network == node.TCP() }

// CheckPeers logs likely mistakes in the list of peers. A replica without a node calls it
// in place of Open.
func (t Terms) CheckPeers(cfg node.Config) {
	if listed := settings.OtherCase(cfg.ID, cfg.Peers); listed != "" {
		cfg.Logger.Warn(t.ID+" and an ID in "+t.Peers+" differ only in case, so they name different nodes", "id", cfg.ID, "listed", listed)
	}
	exposed := slices.ContainsFunc(cfg.Peers, func(p node.Peer) bool { return p.ID == cfg.ID && !settings.IsLoopback(p.Addr) })
	if exposed && !cfg.ManualBootstrap {
		cfg.Logger.Warn("voters that all start without their data will create a second cluster; set " + t.ManualBootstrap + " in production")
	}
	voters := len(cfg.Peers)
	if voters > 0 && voters%2 == 0 {
		cfg.Logger.Warn(t.Peers+" lists an even number of voters, which tolerate no more failures than one voter fewer", "voters", voters)
	}
	if voters > maxVoters {
		cfg.Logger.Warn(t.Peers+" lists so many voters that every commit is slower; list three or five, and run the other replicas as clients", "voters", voters)
	}
}

// watch logs the mistakes that show only in the network or in the cluster. It returns when
// the node stops.
func (t Terms) watch(n *node.Node, cfg node.Config) {
	WarnOfLoopback(context.Background(), cfg, t.Listen, PeerAddrs(cfg))
	for reported := len(cfg.Peers); reported > 0; {
		select {
		case <-n.Done():
			return
		case <-time.After(checkInterval):
		}
		voters := 0
		for _, m := range n.Status().Members {
			if m.Voter {
				voters++
			}
		}
		if voters > reported {
			cfg.Logger.Warn("the cluster has more voters than "+t.Peers+" lists, and a stopped voter still counts toward the quorum; "+
				"list them all or run 'tenure remove', and use voter seats in a fleet that scales", "voters", voters, "listed", len(cfg.Peers))
			reported = voters
		}
	}
}

// PeerAddrs returns the addresses of the nodes that cfg names.
func PeerAddrs(cfg node.Config) []string {
	addrs := input.Split(cfg.Join)
	for _, peer := range cfg.Peers {
		addrs = append(addrs, peer.Addr)
	}
	return addrs
}

// WarnOfLoopback logs a warning if cfg.Listen has a host name that resolves to loopback, while one
// of the peers is elsewhere. Debian resolves a host's own name in that way.
func WarnOfLoopback(ctx context.Context, cfg node.Config, setting string, peers []string) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	if usesTCP(cfg) && hiddenFromPeers(ctx, net.DefaultResolver.LookupHost, cfg.Listen, peers) {
		cfg.Logger.Warn("the host name in "+setting+" resolves to a loopback address, so other hosts cannot connect; set it to an IP address or to :PORT", "listen", cfg.Listen)
	}
}

func hiddenFromPeers(ctx context.Context, lookup func(context.Context, string) ([]string, error), listen string, peers []string) bool {
	elsewhere := func(addr string) bool {
		host, _, _ := net.SplitHostPort(addr)
		ips, _ := lookup(ctx, host) // a name that does not resolve is not this host's
		return len(ips) == 0 || !net.ParseIP(ips[0]).IsLoopback()
	}
	host, _, _ := net.SplitHostPort(listen)
	if host == "" || settings.IsLoopback(listen) { // the user has chosen loopback, as behind a proxy
		return false
	}
	return !elsewhere(listen) && slices.ContainsFunc(peers, elsewhere)
}
