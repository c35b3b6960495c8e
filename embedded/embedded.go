// Package embedded gives the identical replicas of a program locks, leader election and plain
// leases. The replicas choose which of them vote, so the program can scale and redeploy.
//
//	r, err := embedded.Open(ctx, embedded.Config{
//		Voters: &embedded.Voters{Name: "reports", Seeds: []string{"reports-peers:7400"}},
//		Node:   node.Config{Dir: "/data", TLS: secure},
//	})
//	defer r.Close()
//	ctx, unlock, err := r.Locks().Lock(ctx, "reports/2026-12")
//
// examples/locktls is a whole program, which also shows how to build the TLS settings.
//
// An operator creates the cluster once with 'tenure init'. For fixed voters, set Node.Peers instead
// of [Voters]. To make an existing service a fleet, which places tenants and routes their requests,
// use package [example.com/tenure/service].
//
// On Linux, a replica that restarts in its directory after a crash releases its predecessor's
// leases one margin later, so the other replicas need not wait for the TTL. For that purpose,
// [Open] turns on a process-wide table of lease owners, and opens two file descriptors, which every
// subprocess inherits until [Replica.Close].
//
// Go does not favor the node's goroutines. If a majority of the replicas can be busy
// computing at the same time, run the node in a child process of the same binary:
//
//	func main() {
//		child := embedded.Main(config) // the first line
//		r, err := child.Open(ctx)
//
// A cobra program or a test calls [MainWith] instead. docs/guides/locks.md is the guide.
package embedded

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/launch"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/member"
	"example.com/tenure/internal/owners"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/seats"
	"example.com/tenure/lock"
	"example.com/tenure/node"
)

// A Config describes one replica.
type Config struct {
	// Node describes the replica's node. A nil Logger writes warnings to standard error.
	Node node.Config
	// Holder is optional. Its Store must be nil, and its Replica and Logger default to
	// the node's ID and Logger.
	Holder holder.Config
	// Voters, if not nil, replaces Node.Peers and Node.Join in a fleet that scales.
	Voters *Voters
}

func (c Config) resolve() (Config, error) {
	if c.Holder.Store != nil {
		return c, &tenure.InvalidError{Field: "holder.store", Value: "set", Bound: "nil, because the replica's own node is the store"}
	}
	if c.Node.Logger == nil {
		c.Node.Logger = hclog.New(&hclog.LoggerOptions{Name: "tenure", Level: hclog.Warn})
	}
	c.Holder.Logger = cmp.Or(c.Holder.Logger, c.Node.Logger)
	c.Holder.TTL = cmp.Or(c.Holder.TTL, holder.DefaultTTL)
	if c.Voters == nil {
		return c, nil
	}
	if c.inChaosTest() {
		if err := c.takeChaosSettings(); err != nil {
			return c, err
		}
	}
	err := c.resolveVoters()
	return c, err
}

// A Cluster is the replica's node, or a client with [Voters] or if the node runs in a child process.
type Cluster interface {
	tenure.Store
	Get(ctx context.Context, key string) (tenure.View, error)
	List(ctx context.Context, l tenure.Listing) (tenure.Page, error)
	Watch(o tenure.WatchOptions) (tenure.Watch, error)
}

func (c Config) member() member.Config {
	v := cmp.Or(c.Voters, new(Voters))
	return member.Config{
		Config: seats.Config{Name: v.Name, Seeds: v.Seeds, Count: v.Count, Domain: v.Domain, Node: c.Node, Terms: launch.Embedded, TTL: c.Holder.TTL},
		Alone:  c.Voters != nil && !c.hasSeats(), Presence: c.Holder,
	}
}

// A Replica is a node with its holder and locks. Its methods are safe for concurrent use.
type Replica struct {
	node     member.Node
	operator member.Operator
	cluster  Cluster
	holder   *holder.Holder
	page     http.Handler
	close    func() error
}

// Open starts a replica whose node runs in this process. It does not wait for the other
// replicas: calls on the holder and the locks wait until the cluster has a leader. ctx
// limits only Open. An invalid configuration is a [*tenure.InvalidError].
func Open(ctx context.Context, cfg Config) (*Replica, error) {
	cfg, err := cfg.resolve()
	if err != nil {
		return nil, err
	}
	owners.Record()
	m, err := member.Open(ctx, cfg.member())
	if err != nil {
		return nil, err
	}
	return newReplica(m, m.Operator, m.Location, m.Cluster, cfg)
}

// newReplica closes n if it fails.
func newReplica(n member.Node, operator member.Operator, at member.Location, cluster Cluster, replica Config) (*Replica, error) {
	cfg := replica.Holder
	cfg.Store = cluster
	cfg.Replica = cmp.Or(cfg.Replica, at.ID)
	h, err := holder.New(cfg)
	if err != nil {
		return nil, errors.Join(err, n.Close())
	}
	shared := &route.Embedding{TTL: cfg.TTL, TLS: replica.Node.TLS != nil}
	route.EmbeddingOf(cluster).Store(shared)
	closeAll := func() error {
		if shared.Fleets.Load() > 0 {
			log := logqueue.New(cfg.Logger)
			defer log.Flush(time.Second)
			log.Warn("closing a replica whose fleet still runs, so its tenants wait until their leases expire; first call Fleet.Drain and Fleet.Close, or use package service")
		}
		n.HandOver()
		releaseErr := h.Close(context.Background())
		return errors.Join(releaseErr, n.Close())
	}
	r := &Replica{node: n, operator: operator, cluster: cluster, holder: h, page: member.StatusPage(n, at, replica.Node), close: sync.OnceValue(closeAll)}
	if replica.inChaosTest() {
		if err := r.joinChaosTest(replica); err != nil {
			return nil, errors.Join(err, r.Close())
		}
	}
	return r, nil
}

// Holder returns the holder of the replica's leases.
func (r *Replica) Holder() *holder.Holder { return r.holder }

// Locks returns locks and elections that use the replica's holder.
func (r *Replica) Locks() *lock.Locks { return lock.New(r.holder) }

// Cluster returns the holder's store, which can also read and watch keys.
func (r *Replica) Cluster() Cluster { return r.cluster }

// WriteMetrics writes the series of the holder and of the node in Prometheus' text format. Pass
// the replica to metrics.Collect to add them to the program's registry. While a node in a child
// process does not respond, its only series is tenure_ready, with the value 0.
func (r *Replica) WriteMetrics(w io.Writer) error {
	return errors.Join(r.holder.WriteMetrics(w), r.node.WriteMetrics(w))
}

// StatusPage returns the cluster's read-only status page, which works at any path. A replica
// that does not vote shows the page of a voter.
//
// The handler checks no credentials, and shows the names of all keys, tenants and replicas, so
// mount it behind the program's own login. It masks the secrets with which replicas identify each other.
func (r *Replica) StatusPage() http.Handler { return r.page }

// Done is closed when the node has failed or was closed, or when its process has exited.
// The node does not restart, so finish the running work, call Close and exit.
func (r *Replica) Done() <-chan struct{} { return r.node.Done() }

// Err returns why the node stopped, as [node.Node.Err] does. It is nil until then.
func (r *Replica) Err() error { return r.node.Err() }

// Close closes all gates, releases the leases and locks, and stops the node. If the other
// replicas would have no majority without this node, it first waits up to one TTL for them
// to close too. All replicas can therefore stop together. With [Voters], it instead waits up
// to 20 s until a spare has taken its vote.
//
// Without a majority, Close returns an error after one TTL, when the leases have expired.
// It can be called more than once.
func (r *Replica) Close() error { return r.close() }
