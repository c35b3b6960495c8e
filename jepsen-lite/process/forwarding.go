package process

import (
	"context"
	"net"
	"os"

	"example.com/tenure/jepsen-lite/internal/web"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// A replicaNetwork keeps one HTTP socket for the life of the process. Otherwise an
// unrelated process could get the port between two of the replica's servers.
type replicaNetwork struct {
	network
	socket *os.File
}

// Listen implements node.Network.
func (n replicaNetwork) Listen(string) (net.Listener, error) { return net.FileListener(n.socket) }

func (p *participant) replicaNetwork() (replicaNetwork, error) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return replicaNetwork{}, err
	}
	defer l.Close()
	p.say(word{Serves: l.Addr().String()})
	socket, err := l.File()
	return replicaNetwork{newNetwork(p.setup.Dials, nil), socket}, err
}

// addReplicaDials adds the relays from a replica to every replica's HTTP port.
func (a *arena) addReplicaDials(s *setup) (err error) {
	for i := range a.Plan.Replicas {
		port := web.Host(plan.ReplicaName(i))
		if s.Dials[port], err = a.net.Address(s.Name, port, 0); err != nil {
			return err
		}
	}
	return nil
}

// reuseAddresses kills replicas and starts an unrelated server at each address.
func (a *arena) reuseAddresses(ctx context.Context, hosts []string) (nemesis.Heal, error) {
	restart, err := a.processes.Take(ctx, &plan.Fault{Kind: plan.KillHolder}, hosts)
	if err != nil {
		return nil, err
	}
	stops := make(map[string]func())
	stopAll := func() {
		for host, stop := range stops {
			a.net.Place(web.Host(host))
			stop()
		}
	}
	for _, host := range hosts {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			stopAll()
			return nil, err
		}
		stops[host] = web.Serve(l, web.Stranger(host, a.Record))
		a.net.Place(web.Host(host), l.Addr().String())
	}
	return func(ctx context.Context) error {
		stopAll()
		return restart(ctx)
	}, nil
}
