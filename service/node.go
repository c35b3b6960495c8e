package service

import (
	"context"
	"fmt"
	"net"
	"net/http"

	"example.com/tenure/client"
	"example.com/tenure/internal/launch"
	"example.com/tenure/internal/member"
	"example.com/tenure/internal/owners"
	"example.com/tenure/internal/seats"
	"example.com/tenure/node"
)

// openCluster opens the replica's client, and its node if it has one.
func (r *Replica) openCluster(ctx context.Context) error {
	o := &r.options
	owners.Record()
	if o.nodeAddr() != "" && (o.Network == nil || o.Network == node.TCP()) {
		l, err := net.Listen("tcp", o.NodeListen)
		if err != nil {
			return fmt.Errorf("--node-listen, or this replica's address in --peers: %w", err)
		}
		_ = l.Close() // the node listens only after it has created its directory
	}
	m, err := r.openMember(ctx)
	if err != nil {
		return fmt.Errorf("start the node in --data: %w", err)
	}
	r.cluster = m.Cluster.(*client.Client)
	o.ID = m.ID // a clone of a directory gets its own
	r.AddMetrics(m.WriteMetrics)
	r.background.Go(func() {
		select {
		case <-m.Done():
			r.fail(fmt.Errorf("node %s stopped: %w", o.ID, m.Err()))
		case <-r.alive.Done():
		}
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	r.member = m
	return nil
}

func (r *Replica) openMember(ctx context.Context) (*member.Member, error) {
	o := &r.options
	record, err := r.openRecord(ctx)
	if err != nil {
		return nil, err
	}
	seating := seats.Config{
		Name: r.name, Seeds: o.Seeds, Count: o.Voters, Domain: o.Domain, Node: r.nodeConfig(), Terms: launch.Service, Record: record,
		AllUsePermits: r.allUsePermits, TTL: o.TTL, Derived: o.derivedAddr,
	}
	if r.store != nil {
		r.use = r.newStoreUse()
		seating.StoredEpoch = r.store.HighestEpoch
		seating.StoreUse = r.use
	}
	return member.Open(ctx, member.Config{
		Config: seating, Log: r.log, Alone: o.runsAlone(), ClientOnly: o.nodeAddr() == "",
		Client: &client.Config{Addrs: o.nodeAddrs(), TLS: o.tls(), Network: o.Network},
	})
}

func (r *Replica) nodeConfig() node.Config {
	o := &r.options
	cfg := o.nodeFlags
	cfg.ID = o.ID
	cfg.Listen = o.NodeListen
	cfg.Advertise = o.nodeAddr()
	cfg.Peers = o.Peers
	cfg.Dir = o.nodeDir()
	cfg.ManualBootstrap = o.Bootstrap == "manual"
	cfg.TLS = o.tls()
	cfg.Network = o.Network
	cfg.Logger = r.partLog
	if o.ConfigureNode != nil && o.nodeAddr() != "" {
		o.ConfigureNode(&cfg)
	}
	return cfg
}

// StatusPage returns the cluster's read-only status page, which works at any path. A replica
// that does not vote shows the page of a voter.
//
// The handler checks no credentials, and shows the names of all keys, tenants and replicas, so
// mount it behind the program's own login. It masks the secrets with which replicas identify each other.
func (r *Replica) StatusPage() http.Handler { return r.member.Page }
