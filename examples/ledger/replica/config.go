package replica

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/internal/input"
	"example.com/tenure/node"
)

// A Config describes a replica. ID, Peers, Data, Ledgers and Tenants are
// required.
type Config struct {
	ID    string // the replica's name, one of those in Peers
	Peers []Peer // all replicas of the fleet, the same list on each

	Listen string // listen address of the node; "" is the one in Peers
	HTTP   string // listen address of the API; "" is the one in Peers

	// Dial has the replicas that this one reaches elsewhere than at their
	// address in Peers: through a proxy, say.
	Dial []Peer

	Data    string // folder of the node's data, this replica's own
	Ledgers string // folder of the ledgers, shared by the fleet
	Tenants int    // how many tenants there are

	TTL    time.Duration // of the leases; 0 is holder.DefaultTTL
	Margin time.Duration // of the leases; 0 is 10% of the TTL
	Quiet  time.Duration // see fleet.Config

	Logger hclog.Logger // nil is silence
}

// A Peer is a replica of the fleet and where it can be reached.
type Peer struct {
	ID   string
	Node string // HOST:PORT of its node
	HTTP string // HOST:PORT of its API
}

// FormatPeers returns the peers as the command line takes them:
// r1=HOST:PORT/HOST:PORT,r2=..., with the addresses of the node and of the API.
func FormatPeers(peers []Peer) string {
	items := make([]string, len(peers))
	for i, p := range peers {
		items[i] = p.ID + "=" + p.Node + "/" + p.HTTP
	}
	return strings.Join(items, ",")
}

// ParsePeers is the inverse of [FormatPeers].
func ParsePeers(list string) ([]Peer, error) {
	invalid := func(text string) error {
		return &tenure.InvalidError{Field: "peers", Value: fmt.Sprintf("%q", text), Bound: "ID=HOST:PORT/HOST:PORT, the addresses of the node and of the API"}
	}
	var peers []Peer
	for _, item := range input.Split(list) {
		id, addrs, _ := strings.Cut(item, "=")
		nodeAddr, httpAddr, _ := strings.Cut(addrs, "/")
		if id == "" || nodeAddr == "" || httpAddr == "" {
			return nil, invalid(item)
		}
		peers = append(peers, Peer{ID: id, Node: nodeAddr, HTTP: httpAddr})
	}
	if len(peers) == 0 {
		return nil, invalid(list)
	}
	return peers, nil
}

// Tenants returns the names of a fleet's tenants.
func Tenants(n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf("tenant-%03d", i)
	}
	return names
}

// validate checks what the node and the fleet don't, and fills in defaults.
func (c Config) validate() (Config, error) {
	c.Logger = cmp.Or(c.Logger, hclog.NewNullLogger())
	switch _, ok := peer(c.Peers, c.ID); {
	case !ok:
		return c, &tenure.InvalidError{Field: "id", Value: fmt.Sprintf("%q", c.ID), Bound: "one of those in peers"}
	case c.Tenants < 1:
		return c, &tenure.InvalidError{Field: "tenants", Value: fmt.Sprint(c.Tenants), Bound: "at least 1"}
	case c.Ledgers == "":
		return c, &tenure.InvalidError{Field: "ledgers", Value: `""`, Bound: "a directory that all replicas share"}
	}
	for _, p := range c.Dial {
		if _, ok := peer(c.Peers, p.ID); !ok {
			return c, &tenure.InvalidError{Field: "dial", Value: fmt.Sprintf("%q", p.ID), Bound: "replicas in peers"}
		}
	}
	return c, nil
}

func (c Config) node() node.Config {
	self, _ := peer(c.Peers, c.ID)
	cfg := node.Config{ID: c.ID, Listen: cmp.Or(c.Listen, self.Node), Advertise: self.Node, Dir: c.Data, Logger: c.Logger.Named("node"), Network: c.network()}
	for _, p := range c.Peers {
		cfg.Peers = append(cfg.Peers, node.Peer{ID: p.ID, Addr: p.Node})
	}
	return cfg
}

func peer(peers []Peer, id string) (Peer, bool) {
	for _, p := range peers {
		if p.ID == id {
			return p, true
		}
	}
	return Peer{}, false
}
