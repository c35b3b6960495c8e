package member

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/launch"
	"example.com/tenure/internal/seats"
	"example.com/tenure/internal/wire"
)

// A Config describes one replica. Without seeds, Node.Peers or Node.Join name fixed voters.
type Config struct {
	seats.Config
	// Log receives the messages about the replica itself. Nil means the node's logger.
	Log hclog.Logger

	// Alone says that the user has set neither seeds nor peers, perhaps by mistake.
	Alone bool
	// ClientOnly says that the replica has no node. It requires Client.
	ClientOnly bool
	// Client is how a service reaches fixed voters. It uses a client even for its own node, so
	// that it can hand its tenants over after that node has failed.
	//
	// The field also selects what a stopping fixed voter waits for: the drains of the fleet with a
	// client, and presence keys without one. Replicas of earlier releases rely on each protocol.
	Client *client.Config
	// Presence has the margin and the clock for the presence key.
	Presence holder.Config
}

// Resolve validates the settings of the seats, and fills in the defaults that need no network.
// Each item of Seeds may be a list, or empty.
func (c *Config) Resolve() (err error) {
	c.Domain = strings.TrimSpace(c.Domain)
	c.Seeds, err = input.Addrs(c.Terms.Seeds, input.Split(strings.Join(c.Seeds, ",")))
	for _, seed := range c.Seeds {
		err = cmp.Or(err, wire.ValidateAddr(c.Terms.Seeds, seed, true))
	}
	if err == nil && c.Count != 0 && c.Count != 3 && c.Count != 5 {
		return &tenure.InvalidError{Field: c.Terms.Count, Value: strconv.Itoa(c.Count), Bound: "3 or 5"}
	}
	if len(c.Seeds) > 0 && c.Node.Listen == "" {
		c.Node.Listen = defaultListen(c.Seeds)
	}
	return cmp.Or(err, seats.CheckDomain(c.Terms.Domain, c.Domain))
}

// defaultListen returns the port of the first seed on all interfaces, or that seed itself if
// all seeds are on loopback.
func defaultListen(seeds []string) string {
	if seats.OnLoopback(seeds...) {
		return seeds[0]
	}
	_, port, _ := net.SplitHostPort(seeds[0])
	return ":" + port
}

// Locate fills in the defaults of a replica with seeds that depend on the host and its network.
// [Open] calls it too.
func (c *Config) Locate(ctx context.Context) (err error) {
	if c.Node.Advertise == "" {
		c.Node.Advertise, c.Derived, err = seats.DefaultAdvertise(ctx, c.Terms.Advertise, c.Node.Listen, c.Seeds)
	}
	c.Node.ID = cmp.Or(c.Node.ID, seats.DefaultID(c.Node.Advertise))
	return err
}

// LargestTTL returns the largest TTL for a new cluster that has seats, or may get them later.
func (c *Config) LargestTTL() time.Duration {
	return cmp.Or(c.Node.LargestTTL, max(seats.DefaultLargestTTL, c.TTL))
}

// CheckAlone keeps a replica from creating its own cluster if its failure domain or one of its
// data directories shows that its seeds are missing by mistake.
func CheckAlone(t launch.Terms, domain string, dirs ...string) error {
	if domain != "" {
		return NeedsSeeds(t, " for a replica with "+t.WithDomain)
	}
	if i := slices.IndexFunc(dirs, launch.HadSeats); i >= 0 {
		return NeedsSeeds(t, ", because "+dirs[i]+" belongs to a cluster with seeds")
	}
	return nil
}

// NeedsSeeds returns the error of a replica that must not run alone. The reason ends its sentence.
func NeedsSeeds(t launch.Terms, reason string) error {
	return &tenure.InvalidError{Field: t.Seeds, Value: t.NoSeeds, Bound: "at least one HOST:PORT" + reason}
}
