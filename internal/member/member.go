// Package member starts and stops a replica's part in its cluster, for the packages embedded
// and service. A replica has seats, is a fixed voter, or is only a client. A replica that runs
// alone is a fixed voter whose only peer is itself.
package member

import (
	"cmp"
	"context"
	"io"
	"net/http"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/seats"
	"example.com/tenure/internal/wire"
)

// A Cluster is a node or a client.
type Cluster interface {
	tenure.Store
	Get(ctx context.Context, key string) (tenure.View, error)
	List(ctx context.Context, l tenure.Listing) (tenure.Page, error)
	Watch(o tenure.WatchOptions) (tenure.Watch, error)
}

// A Member is this process's part in the cluster. Its methods are safe for concurrent use.
type Member struct {
	Role
	Location
	// Cluster is a *client.Client, unless the member is a fixed voter without [Config.Client].
	Cluster Cluster
	// Operator is nil for a service without seats, whose operator uses the node's port.
	Operator Operator
	// Page is the result of [StatusPage].
	Page http.Handler
	// Recoverable says that a recovery can replace the cluster while the replica runs.
	Recoverable bool
	// OnlyVoter says that the client knows no other node, and so is useless once this one has stopped.
	OnlyVoter bool
}

// A Location has a replica's ID, and the addresses of the nodes that it knows at its start.
type Location struct {
	ID    string
	Addrs []string // The replica's own node comes first.
}

// A Node is the part of a [Role] that a replica can also use if the member runs in a child process.
type Node interface {
	Ready() error
	// HandOver starts to pass the vote to a spare. A fixed voter keeps its vote.
	HandOver()
	// Done is closed when the node has stopped, and Err then returns the cause.
	Done() <-chan struct{}
	Err() error
	Close() error
	WriteMetrics(w io.Writer) error
	// Referral returns the voters that have seats, or nil.
	Referral() *wire.Referral
}

// A Role is one way to take part in a cluster. [seats.Keeper] describes the methods.
type Role interface {
	Node
	// Leave waits while other replicas need the node. The replica must have released its leases.
	Leave(ctx context.Context) error

	Lineage() httpapi.Lineage
	Alive() error
	CheckFollowed() error
	CheckRecord(ctx context.Context) error
	CheckPermit() error
}

// An Operator creates and recovers a cluster.
type Operator interface {
	Init(ctx context.Context) (httpapi.InitResponse, error)
	Recover(ctx context.Context, req httpapi.RecoverRequest) (httpapi.RecoverResponse, error)
}

// Open starts the member that a resolved configuration describes. It does not wait for a cluster.
func Open(ctx context.Context, cfg Config) (*Member, error) {
	cfg.Node.Logger = logqueue.New(cmp.Or(cfg.Node.Logger, hclog.NewNullLogger()))
	cfg.Log = cmp.Or(cfg.Log, cfg.Node.Logger)
	open := openAnnounced
	if len(cfg.Seeds) > 0 {
		open = openSeated
	} else if cfg.Client != nil {
		open = openWithClient
	}
	m, err := open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	m.Page = StatusPage(m, m.Location, cfg.Node)
	return m, nil
}

func openSeated(ctx context.Context, cfg Config) (*Member, error) {
	err := cfg.Locate(ctx)
	if err := cmp.Or(err, wire.ValidateAddr("advertise", cfg.Node.Advertise, true)); err != nil {
		return nil, err
	}
	cfg.Node.LargestTTL = cfg.LargestTTL()
	k, err := seats.Open(ctx, cfg.Config)
	if err != nil {
		return nil, err
	}
	return &Member{Role: k, Location: Location{k.ID(), []string{cfg.Node.Advertise}}, Cluster: k.Client(), Operator: k, Recoverable: true}, nil
}
