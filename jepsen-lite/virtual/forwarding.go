package virtual

import (
	"net"
	"time"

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
		// The port closes immediately, but killReplicas can take a TTL to return. By
		// then the leases have expired and no request is forwarded to the address.
		killed := make(chan func(), 1)
		go func() { killed <- a.killReplicas(f, []string{host}) }()
		restart := func() { (<-killed)() }
		a.sleep(time.Millisecond)
		l, err := a.net.Host(web.Host(host)).Listen(web.Addr(host))
		if err != nil {
			a.note("address-reused: " + err.Error()) // the port is still in use
			return restart
		}
		stop := web.Serve(l, web.Stranger(host, a.Record))
		return func() {
			stop()
			restart()
		}
	})
}
