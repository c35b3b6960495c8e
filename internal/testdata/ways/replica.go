package ways

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/durable"
	"example.com/tenure/holder"
	"example.com/tenure/internal/clusterrecord"
	"example.com/tenure/internal/seats"
	"example.com/tenure/lock"
	"example.com/tenure/node"
	"example.com/tenure/service"
)

const fleetName = "ways"

// A Replica is a voter with automatic recovery.
type Replica struct {
	Name string
	// Addr is the address of the replica's node.
	Addr string
	// Network obeys the partition.
	Network node.Network
	// Clock is for holders and fleets. It is nil in real time.
	Clock tenure.Clock
	// Cluster is the replica's own client, and Locks has a holder on it.
	Cluster *client.Client
	Locks   *lock.Locks

	holder     *holder.Holder
	largestTTL time.Duration
	service    *service.Replica // nil in virtual time
	close      func() error
}

// A host has the settings with which a replica starts.
type host struct {
	name, addr, dir string
	seeds           []string
	network         node.Network
	store           durable.Backend
	log             hclog.Logger
}

// startService starts a replica of package service. Its largest TTL gives the shortest possible challenge.
func startService(ctx context.Context, h host) (Replica, error) {
	const largestTTL = 18 * time.Second
	open := func(context.Context, string) (durable.Backend, func() error, error) { return h.store, nil, nil }
	s, err := service.Start(ctx, fleetName, &service.Options{
		ID: h.name, Seeds: h.seeds, NodeListen: h.addr, HTTP: "127.0.0.1:0", Data: h.dir, Network: h.network, Logger: h.log,
		AutoRecover: true, Store: "shared://store", Schemes: durable.Schemes{"shared": open},
		ConfigureNode: func(c *node.Config) { c.LargestTTL = largestTTL },
	})
	if err != nil {
		return Replica{}, err
	}
	return Replica{Cluster: s.Cluster(), largestTTL: largestTTL, service: s, close: s.Close}, nil
}

// startKeeper starts the part of a service that takes part in the cluster. A whole service
// listens on sockets, which stop virtual time.
func startKeeper(ctx context.Context, h host) (Replica, error) {
	k, err := seats.Open(ctx, seats.Config{
		Name: fleetName, Seeds: h.seeds, Count: replicaCount,
		Node: node.Config{
			ID: h.name, Listen: h.addr, Advertise: h.addr, Dir: h.dir, Network: h.network, Logger: h.log, LargestTTL: seats.DefaultLargestTTL,
		},
		Record:        clusterrecord.SlotOf(durable.New(h.store)),
		StoredEpoch:   durable.New(h.store).HighestEpoch,
		AllUsePermits: func(context.Context, *client.Client) (bool, error) { return true, nil },
	})
	if err != nil {
		return Replica{}, err
	}
	for k.Ready() != nil || k.CheckRecord(ctx) != nil {
		if !sleep(ctx, checkInterval) {
			defer k.Close()
			return Replica{}, fmt.Errorf("%w: %v", ctx.Err(), k.Ready())
		}
	}
	return Replica{Cluster: k.Client(), Clock: tenure.MonotonicClock(), largestTTL: seats.DefaultLargestTTL, close: k.Close}, nil
}
