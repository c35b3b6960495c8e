package node

import (
	"slices"

	"example.com/tenure/internal/route"
)

// offerLifeline lets a holder in this process renew through the other nodes while this node
// is starved. network is the configured one, without TLS.
func (n *Node) offerLifeline(network Network) {
	if route.SupportsLifeline(network) {
		n.router.Lifeline = &route.Lifeline{Store: n, Pool: n.conns, Addrs: n.otherAddrs, TLS: n.cfg.TLS, Stopped: n.failed}
	}
}

func (n *Node) otherAddrs() []string {
	return slices.DeleteFunc(n.known(), func(addr string) bool { return addr == n.Addr() })
}
