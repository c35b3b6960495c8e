package node

import (
	"slices"

	"example.com/tenure/internal/route"
)

// newLifeline lets a holder in this process renew through the other nodes while this node
// is starved. network is the configured one, without TLS. The result is nil for a custom one.
func (n *Node) newLifeline(network Network) *route.Lifeline {
	if !route.SupportsLifeline(network) {
		return nil
	}
	return &route.Lifeline{Pool: n.conns, Addrs: n.otherAddrs, TLS: n.cfg.TLS, Stopped: n.life.Done()}
}

func (n *Node) otherAddrs() []string {
	return slices.DeleteFunc(n.known(), func(addr string) bool { return addr == n.Addr() })
}
