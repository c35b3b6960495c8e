package embedded

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/launch"
	"example.com/tenure/internal/member"
	"example.com/tenure/internal/seats"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

// Voters lets identical replicas choose which of them vote. The others are spares, which
// take over when a voter stops or dies. The fleet can then scale and redeploy.
//
// These fields of Config.Node get defaults. Listen is the port of the first seed, on all
// interfaces. Advertise has the host's IP address, and ID starts with the host's name. Dir
// is NAME-data. LargestTTL is 30 s, or the holder's TTL if that is longer.
//
// Without Advertise, Open fails on a host with several networks while no seed resolves, and
// [Replica.Done] is closed if the host's address changes.
//
// Under 'jepsen-lite run --tenure', which sets JEPSEN_LITE_TENURE, the test replaces the node's ID,
// addresses and directory, the seeds and the TTL. It also creates the cluster. TLS stays on.
type Voters struct {
	// Name distinguishes this cluster from others that may receive its addresses.
	Name string
	// Seeds are HOST:PORT addresses of replicas, such as one DNS name for all of them. An item
	// may be a list, or empty. Without seeds, the replica runs alone on loopback: it needs
	// no [Replica.Init], admits no other replica, and logs a warning. If it gets seeds later, it
	// grants nothing until they show that no other replica has a cluster of its own.
	Seeds []string
	// Count is the number of voters, 3 or 5. The default is 3.
	Count int
	// Domain optionally names the replica's host or zone. The votes then spread so that no
	// domain has a majority, if the replicas allow that. It requires Seeds.
	Domain string
	// Insecure allows addresses beyond loopback without TLS. Anyone who connects then has
	// every right.
	Insecure bool
}

// The defaults of a replica without seeds. The address is also the CLI's default.
const (
	aloneID   = "r1"
	aloneAddr = "127.0.0.1:7400"
)

// resolveVoters validates c.Voters, and fills in the defaults that need no network. It turns
// a replica without seeds into one that lists only itself.
func (c *Config) resolveVoters() error {
	m := c.member()
	err := cmp.Or(seats.CheckName("voters.name", m.Name), m.Resolve())
	switch {
	case err != nil:
		return err
	case len(c.Node.Peers) > 0 || c.Node.Join != "" || c.Node.Nonvoter || c.Node.Storage != nil:
		return &tenure.InvalidError{Field: "voters", Value: "set", Bound: "nil if the node has Peers, Join, Nonvoter or Storage"}
	case c.Node.TLS == nil && input.WantsTLS(strings.Join(c.Voters.Seeds, ",")):
		return &tenure.InvalidError{Field: "node.tls", Value: "nil", Bound: "set, because a seed starts with https"}
	}
	c.Node.Dir = cmp.Or(c.Node.Dir, m.Name+"-data")
	c.Node.LargestTTL = m.LargestTTL()
	c.Node.Listen = cmp.Or(m.Node.Listen, aloneAddr)
	c.Voters = &Voters{Name: m.Name, Seeds: m.Seeds, Count: m.Count, Domain: m.Domain, Insecure: c.Voters.Insecure}
	if !c.hasSeats() {
		return c.resolveAlone()
	}
	if err := wire.ValidateAddr("listen", c.Node.Listen, false); err != nil {
		return err
	}
	if c.Node.TLS == nil && !c.Voters.Insecure && !seats.OnLoopback(c.Node.Listen) {
		return &tenure.InvalidError{Field: "listen", Value: strconv.Quote(c.Node.Listen), Bound: "on loopback without TLS: set Node.TLS, or Voters.Insecure in a private network"}
	}
	return nil
}

// hasSeats reports whether the replicas of a resolved configuration choose their voters.
func (c *Config) hasSeats() bool { return c.Voters != nil && len(c.Voters.Seeds) > 0 }

func (c *Config) resolveAlone() error {
	c.Node.ID = cmp.Or(c.Node.ID, aloneID)
	c.Node.Peers = []node.Peer{{ID: c.Node.ID, Addr: cmp.Or(c.Node.Advertise, c.Node.Listen)}}
	if !seats.OnLoopback(c.Node.Listen, c.Node.Peers[0].Addr) {
		return member.NeedsSeeds(launch.Embedded, " for a replica beyond loopback")
	}
	return member.CheckAlone(launch.Embedded, c.Voters.Domain, c.Node.Dir)
}

// Ready returns nil if the replica reaches a leader, and votes or is not needed as a voter.
// The cluster must also allow the holder's TTL.
// Use it as the readiness probe, so that a rollout waits for each new voter. The error says
// what the replica waits for.
func (r *Replica) Ready() error { return r.node.Ready() }

// Init creates the cluster, as 'tenure init' does. It changes nothing if the cluster exists.
// With seeds, it takes a few seconds, because it waits until those that respond know the cluster.
// The cluster may therefore exist after an error. If no seed responds, Init logs a warning.
//
// Call it on one replica, on an operator's request, and never at every start: replicas that
// cannot find each other would each create a cluster.
func (r *Replica) Init(ctx context.Context) error {
	_, err := r.operator.Init(ctx)
	return err
}

// HandOver starts to pass the replica's vote to a spare, and returns immediately. The replica
// becomes unready, and keeps its leases. Call it when the shutdown starts, if the program then
// finishes its work before [Replica.Close]. It does nothing with fixed peers.
func (r *Replica) HandOver() { r.node.HandOver() }

// Recover replaces a cluster with [Voters] that has lost its majority, as 'tenure recover'
// does. The caller confirms that the lost voters will never run again: if they are only
// partitioned, keys can have two owners.
//
// Every tenure ends, and later epochs are higher. Nothing is granted for the old cluster's
// largest TTL. Forget marks that no surviving voter has are lost.
func (r *Replica) Recover(ctx context.Context, options ...RecoverOption) error {
	req := httpapi.RecoverRequest{OldClusterIsGone: true}
	for _, option := range options {
		req.OldCluster = cmp.Or(option.oldCluster, req.OldCluster)
		req.LargestTTLMillis = cmp.Or(option.largestTTL.Milliseconds(), req.LargestTTLMillis)
		req.EpochAbove = max(option.epochAbove, req.EpochAbove)
	}
	_, err := r.operator.Recover(ctx, req)
	return err
}

// A RecoverOption tells [Replica.Recover] what the running replicas may not know.
type RecoverOption struct {
	oldCluster string
	largestTTL time.Duration
	epochAbove uint64
}

// OldCluster states the lost cluster's ID, or "unknown". It is required if no replica knows it.
func OldCluster(id string) RecoverOption { return RecoverOption{oldCluster: id} }

// LargestTTL states the lost cluster's largest TTL. It is required if no replica knows it.
func LargestTTL(ttl time.Duration) RecoverOption { return RecoverOption{largestTTL: ttl} }

// EpochAbove states the highest epoch in the program's stores, in case the clock is wrong.
func EpochAbove(epoch uint64) RecoverOption { return RecoverOption{epochAbove: epoch} }
