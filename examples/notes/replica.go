package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/auth"
	"example.com/tenure/fleet"
	"example.com/tenure/node"
)

// A replica is this process's embedded node and its HTTP endpoints.
type replica struct {
	settings
	node      *node.Node
	listener  net.Listener
	tls       *auth.TLS       // for the node and for forwarding; nil without certificates
	transport *http.Transport // for forwarding to other replicas
	logger    hclog.Logger
}

// openReplica binds the API port and starts the node. A new cluster forms once all
// peers have started.
func openReplica(ctx context.Context, s settings, network node.Network) (r replica, err error) {
	r = replica{settings: s, logger: hclog.New(&hclog.LoggerOptions{Level: hclog.Warn})}
	if s.certFile != "" {
		files, err := auth.Files(s.certFile, s.keyFile, s.caFile)
		if err != nil {
			return r, err
		}
		r.tls = &auth.TLS{Credentials: files}
	}
	// The default transport would do, but the chaos test has to intercept connections.
	r.transport = &http.Transport{
		MaxIdleConnsPerHost: 64, IdleConnTimeout: time.Minute,
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			return network.Dial(ctx, addr)
		},
	}
	// Listen before joining, so that the fleet never advertises another process's port.
	if r.listener, err = net.Listen("tcp", s.httpAddr); err != nil {
		return r, fmt.Errorf("--http: %w", err)
	}
	r.node, err = node.Open(ctx, node.Config{
		ID: s.id, Listen: s.nodeAddr, Peers: s.peers, Dir: filepath.Join(s.data, "node-"+s.id),
		TLS: r.tls, Network: network, Logger: r.logger,
	})
	if err != nil {
		return r, errors.Join(err, r.listener.Close())
	}
	return r, nil
}

// closeNode stops the node once no replica of the fleet has been draining for a second.
// Replicas that stop together need each other's nodes to release their leases.
func (r replica) closeNode(fleetName string) error {
	draining := func(other fleet.Replica) bool { return other.Leaving && !other.Dead }
	start := time.Now()
	for last := start; len(r.peers) > 1 && time.Since(last) < time.Second && time.Since(start) < 25*time.Second; {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		status, err := fleet.ReadStatus(ctx, r.node, fleetName)
		cancel()
		if err == nil && slices.ContainsFunc(status.Replicas, draining) {
			last = time.Now()
		}
		time.Sleep(200 * time.Millisecond)
	}
	return r.node.Close()
}
