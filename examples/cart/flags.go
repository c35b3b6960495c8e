package main

import (
	"cmp"
	"flag"
	"path/filepath"
	"time"

	"example.com/tenure/node"
	"example.com/tenure/service"
)

var (
	httpAddr      = flag.String("http", "127.0.0.1:8001", "address for clients and forwarded requests")
	httpAdvertise = flag.String("http-advertise", "", "address at which the other replicas reach -http, if it differs")
	seeds         = flag.String("seeds", "", "addresses of any replicas, as HOST:PORT,...")
	listen        = flag.String("listen", "", "address for the other replicas (default from -seeds)")
	advertise     = flag.String("advertise", "", "address at which they reach -listen, if it differs")
	data          = flag.String("data", "cart-data/node", "directory of this replica")
	store         = flag.String("store", "cart-data/store", "directory that all replicas share")
	tlsDir        = flag.String("tls", "", "directory with node.crt, node.key and ca.crt, for mutual TLS between replicas")
	insecure      = flag.Bool("insecure", false, "allow -listen beyond loopback without -tls")
	staleReads    = flag.Bool("stale-reads", false, "the bug: reads do not check the lease")
)

// options returns what the flags ask for. A program without its own flags calls service.Parse.
func options() *service.Options {
	o := &service.Options{
		HTTP: *httpAddr, Advertise: *httpAdvertise, NodeListen: *listen, Data: *data, Store: *store,
		TTL: 2 * time.Second, Insecure: *insecure,
	}
	if *seeds == "" {
		o.Peers = []node.Peer{{ID: "r1", Addr: cmp.Or(*advertise, *listen, "127.0.0.1:7400")}}
	} else {
		o.Seeds = []string{*seeds}
		o.NodeAdvertise = *advertise
		o.ShutdownDelay = 3 * time.Second // for a load balancer to notice that the replica is unready
	}
	if *tlsDir != "" {
		o.TLSCert = filepath.Join(*tlsDir, "node.crt")
		o.TLSKey = filepath.Join(*tlsDir, "node.key")
		o.TLSCA = filepath.Join(*tlsDir, "ca.crt")
	}
	keepOldSettings(o) // a copy of this program omits this line
	return o
}
