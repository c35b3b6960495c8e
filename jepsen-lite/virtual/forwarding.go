package virtual

import (
	"net"

	"example.com/tenure/jepsen-lite/internal/web"
	"example.com/tenure/jepsen-lite/plan"
)

// A replicaNetwork dials from a replica's host and listens on its HTTP port.
type replicaNetwork struct {
	*Host
	port *Host
}

// Listen implements node.Network.
func (n replicaNetwork) Listen(addr string) (net.Listener, error) { return n.port.Listen(addr) }

// reuseAddresses kills replicas and starts an unrelated server at each address.
func (a *arena) reuseAddresses(f *plan.Fault, hosts []string) func() {
	return each(hosts, func(host string) func() {
		restart := a.killReplicas(f, []string{host})
		l, err := a.net.Host(web.Host(host)).Listen(web.Addr(host))
		if err != nil {
			a.note("address-reused: " + err.Error()) // the previous such fault is not healed yet
			return restart
		}
		stop := web.Serve(l, web.Stranger(host, a.Record))
		return func() {
			stop()
			restart()
		}
	})
}
