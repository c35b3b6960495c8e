// Command cart is a replica of a shopping cart service. The replicas embed their own lease
// cluster, and each cart lives in the memory of the replica that holds its lease.
//
//	POST /CART/ITEM   adds an item
//	GET /CART         returns the items, one per line
//
// With -stale-reads it has a bug, which the first run in docs/guides/fault-testing.md finds.
package main

import (
	"context"
	"flag"
	"log"
	"net/http"
	"strings"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/embedded"
	"example.com/tenure/holder"
	"example.com/tenure/node"
)

var (
	id         = flag.String("id", "r1", "name of this replica in -peers")
	httpAddr   = flag.String("http", "127.0.0.1:8001", "address for clients")
	listen     = flag.String("listen", "127.0.0.1:7501", "address for the other replicas")
	peers      = flag.String("peers", "r1=127.0.0.1:7501", "all replicas, as ID=HOST:PORT,...")
	data       = flag.String("data", "cart-data", "directory that all replicas share")
	staleReads = flag.Bool("stale-reads", false, "the bug: reads do not check the lease")
)

func main() {
	flag.Parse()
	cfg := node.Config{ID: *id, Listen: *listen, Dir: *data + "/node-" + *id}
	for peer := range strings.SplitSeq(*peers, ",") {
		name, addr, _ := strings.Cut(peer, "=")
		cfg.Peers = append(cfg.Peers, node.Peer{ID: name, Addr: addr})
		if name == *id {
			cfg.Advertise = addr
		}
	}
	replica, err := embedded.Open(context.Background(), embedded.Config{Node: cfg, Holder: holder.Config{TTL: 2 * time.Second}})
	if err != nil {
		log.Fatal(err)
	}
	s := &shop{holder: replica.Holder(), store: durable.New(durable.Dir(*data + "/carts"))}
	http.Handle("POST /{cart}/{item}", s.handle((*cart).add))
	http.Handle("GET /{cart}", s.handle((*cart).list))
	go func() { log.Fatal(http.ListenAndServe(*httpAddr, nil)) }()
	<-replica.Done()
	log.Fatal(replica.Err())
}
