package node

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
)

// Config describes a node. ID, Listen, one of Dir and Storage, and one of Peers
// and Join are required.
type Config struct {
	// ID is the node's name, unique in the cluster: 1 to MaxIDBytes letters,
	// digits, dots, dashes and underscores.
	ID string
	// Listen is the HOST:PORT of the node's one port. Port 0 takes a free one.
	Listen string
	// Advertise is the HOST:PORT at which the other nodes and the clients reach
	// the node; empty is the address that it listens on, or the one in Peers where
	// it listens on all addresses of its host.
	Advertise string

	// Peers lists the nodes that bootstrap the cluster. It is the same list on each
	// node, also on those that come later: if the listed nodes have no cluster
	// yet they found one, for which all of them must be up, and else a node
	// without data asks any of them to be let in. A member passes it over, but for
	// one rule: a node that lists itself alone stays alone, since it could ask nobody
	// if it ever lost its data.
	Peers []Peer
	// Join is the HOST:PORT of any member of the cluster to join, in place of
	// Peers. Several addresses are separated by commas.
	Join string
	// Nonvoter makes a joining node follow without counting for the quorum.
	Nonvoter bool
	// ManualBootstrap makes empty nodes wait for [Node.Init] instead of creating a
	// cluster automatically. They still join an existing cluster automatically.
	// Set it in production: otherwise nodes that all start without their data
	// create a second cluster, which grants keys that are still held.
	ManualBootstrap bool
	// AbandonedRestore lets a node start again after [ErrSuperseded], when the
	// restore was a mistake. It is the ID of the restored cluster, whose nodes and
	// holders must have stopped permanently. It is needed for one start only.
	AbandonedRestore string

	// Dir is the folder of the node's data. It is made if it does not exist.
	Dir string
	// Storage replaces Dir by something else that keeps data.
	Storage Storage
	// Network replaces TCP.
	Network Network
	// TLS has every connection prove who is at its other end, and gives them
	// roles. Nil is plain text: whoever reaches the port can do everything.
	TLS *auth.TLS
	// Clock replaces the system's monotonic clock in judging expiry.
	Clock tenure.Clock

	// LargestTTL is the longest TTL that the cluster grants. It counts at the
	// bootstrap only, and [Node.Configure] raises it: from MinTTL to MaxTTL, 0 is
	// DefaultLargestTTL.
	LargestTTL time.Duration
	// ElectionTimeout is how long a follower goes without hearing of its
	// leader before it seeks election, give or take a factor of two: from
	// MinElectionTimeout to MaxElectionTimeout, 0 is DefaultElectionTimeout.
	// It must be the same on all nodes. While disks or links are slow, a node
	// extends it to at most ten times this value. It has no part in the safety of leases.
	ElectionTimeout time.Duration
	// Proxied says that the nodes' addresses are those of proxies or firewalls
	// that may refuse a connection while the node behind them works. Without it
	// the followers take a refusal, once their connections from the leader have
	// ended, for the end of its process, and elect another one at once instead
	// of waiting for the election timeout; each time that they are wrong costs
	// a change of leader. It has no part in the safety of leases.
	Proxied bool
	// SnapshotThreshold is how many log entries lead to a snapshot, 0 is
	// DefaultSnapshotThreshold. Large entries lead to one sooner: the log is
	// kept to some tens of megabytes.
	SnapshotThreshold uint64
	// DiskTimeout is how long one disk operation may take before the node stops: at
	// least MinDiskTimeout, or 0 for no limit.
	DiskTimeout time.Duration
	// MaxKeys is the number of records at which this node, as leader, refuses new
	// keys with [tenure.ErrQuota]. 0 derives the quota from the process's memory
	// limit, and -1 disables it. In an upgraded cluster the derived quota applies
	// only after finalizing. If GOGC is off or above 100, and no GOMEMLIMIT is below
	// the memory limit, 0 also sets the runtime's soft limit to 90% of the memory limit.
	MaxKeys int

	// HistoryBytes limits the ownership history that the node keeps in Dir. Zero is
	// 64 MiB; a negative value disables history. Without Dir, the node keeps at most
	// 1 MiB in memory.
	HistoryBytes int64
	// HTTPHosts lists additional Host header names that the HTTP API accepts over
	// loopback connections, for a reverse proxy on the same machine.
	HTTPHosts []string
	// Debug, if not nil, serves GET requests under /debug/ to admins, for example
	// with net/http/pprof.
	Debug http.Handler

	// Logger is where the node and Raft log; nil is nowhere. One that blocks
	// loses lines, and stops nothing.
	Logger hclog.Logger

	// Keeper replaces Peers and Join in a cluster with voter seats. Its type is internal:
	// packages embedded and service set it, and a program leaves it nil.
	Keeper httpapi.Keeper
}

// A Peer is a node in the list that bootstraps a cluster.
type Peer struct {
	ID   string
	Addr string // HOST:PORT that it advertises
}

// addrs are the addresses of nodes that the config names.
func (c *Config) addrs() []string {
	if c.Keeper != nil {
		return c.Keeper.Nodes()
	}
	if c.Join != "" {
		return strings.Split(c.Join, ",")
	}
	addrs := make([]string, len(c.Peers))
	for i, p := range c.Peers {
		addrs[i] = p.Addr
	}
	return addrs
}

// Bounds and defaults of a [Config].
const (
	MaxIDBytes = 64

	MinElectionTimeout     = 50 * time.Millisecond
	DefaultElectionTimeout = 400 * time.Millisecond
	MaxElectionTimeout     = time.Minute

	DefaultSnapshotThreshold = 8192
)

// validate checks c and returns it with the defaults filled in.
func (c Config) validate() (Config, error) {
	if err := c.TLS.Validate(); err != nil {
		return c, err
	}
	c = c.withDefaults()
	if err := cmp.Or(identity.ValidateID("id", c.ID), wire.ValidateAddr("listen", c.Listen, false)); err != nil {
		return c, err
	}
	if host, _, _ := net.SplitHostPort(c.Listen); c.Advertise == "" && (host == "" || net.ParseIP(host).IsUnspecified()) {
		own := slices.IndexFunc(c.Peers, func(p Peer) bool { return p.ID == c.ID })
		if own < 0 {
			return c, &tenure.InvalidError{Field: "advertise", Value: `""`, Bound: "HOST:PORT at which others reach this node, since it listens on all addresses and is not listed"}
		}
		c.Advertise = c.Peers[own].Addr
	}
	if c.Advertise != "" {
		if err := wire.ValidateAddr("advertise", c.Advertise, true); err != nil {
			return c, err
		}
	}
	if c.Storage == nil {
		return c, &tenure.InvalidError{Field: "dir", Value: `""`, Bound: "a directory for the node's data"}
	}
	if c.ElectionTimeout < MinElectionTimeout || c.ElectionTimeout > MaxElectionTimeout {
		return c, &tenure.InvalidError{Field: "election_timeout", Value: c.ElectionTimeout.String(),
			Bound: fmt.Sprintf("from %v to %v", MinElectionTimeout, MaxElectionTimeout)}
	}
	if c.DiskTimeout != 0 && c.DiskTimeout < MinDiskTimeout {
		return c, &tenure.InvalidError{Field: "disk_timeout", Value: c.DiskTimeout.String(), Bound: fmt.Sprintf("0 or at least %v", MinDiskTimeout)}
	}
	if c.MaxKeys < -1 {
		return c, &tenure.InvalidError{Field: "max_keys", Value: strconv.Itoa(c.MaxKeys), Bound: "positive, 0 (derive from the memory limit) or -1 (no quota)"}
	}
	return c, cmp.Or(checkCluster(c), validateLargestTTL(c.LargestTTL))
}

func (c Config) withDefaults() Config {
	c.Network = cmp.Or(c.Network, TCP())
	if c.TLS != nil {
		c.Network = c.TLS.Secure(c.Network)
	}
	c.Clock = cmp.Or(c.Clock, tenure.MonotonicClock())
	if c.Storage == nil && c.Dir != "" {
		c.Storage = DiskStorage(c.Dir)
	}
	c.Logger = cmp.Or(c.Logger, hclog.NewNullLogger())
	c.LargestTTL = cmp.Or(c.LargestTTL, tenure.DefaultLargestTTL)
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, DefaultElectionTimeout)
	c.SnapshotThreshold = cmp.Or(c.SnapshotThreshold, DefaultSnapshotThreshold)
	return c
}

func checkCluster(c Config) error {
	switch {
	case len(c.Peers) == 0 && c.Join == "" && c.Keeper == nil:
		return &tenure.InvalidError{Field: "peers", Value: "none", Bound: "the list of all nodes that bootstrap the cluster, or join must name a member"}
	case len(c.Peers) > 0 && c.Join != "":
		return &tenure.InvalidError{Field: "join", Value: fmt.Sprintf("%q", c.Join), Bound: "omitted when peers are listed: a node either bootstraps a cluster or joins one"}
	case c.Join != "":
		for _, addr := range c.addrs() {
			if err := wire.ValidateAddr("join", addr, true); err != nil {
				return err
			}
		}
		return nil
	}
	ids, addrs := make(map[string]bool), make(map[string]bool)
	for _, p := range c.Peers {
		if err := cmp.Or(identity.ValidateID("peers", p.ID), wire.ValidateAddr("peers", p.Addr, true)); err != nil {
			return err
		}
		if ids[p.ID] || addrs[p.Addr] {
			return &tenure.InvalidError{Field: "peers", Value: p.ID + "=" + p.Addr, Bound: "a list without repeated ids or addresses"}
		}
		ids[p.ID], addrs[p.Addr] = true, true
	}
	if c.Nonvoter && ids[c.ID] {
		return &tenure.InvalidError{Field: "nonvoter", Value: "true", Bound: "omitted when the node is in the peer list: all initial members vote"}
	}
	return nil
}

func validateLargestTTL(ttl time.Duration) error {
	if err := tenure.ValidateTTL(ttl, tenure.MaxTTL); err != nil {
		return &tenure.InvalidError{Field: "largest_ttl", Value: ttl.String(),
			Bound: fmt.Sprintf("a whole number of milliseconds from %v to %v", tenure.MinTTL, tenure.MaxTTL)}
	}
	return nil
}
