package process

import (
	"context"
	"time"

	"example.com/tenure/internal/httpapi"
	"example.com/tenure/jepsen-lite/nemesis"
)

// moveFloor lets the forgotten floor move until the fault is healed. Either change
// can fail under other faults; the checkers read the outcome from the log.
func (a *arena) moveFloor(ctx context.Context, hosts []string) (nemesis.Heal, error) {
	return a.eachMember(hosts, func(m *member) (func(), error) {
		a.configure(ctx, m.name, httpapi.ClusterRequest{StoresKnown: true})
		return func() { a.configure(ctx, m.name, httpapi.ClusterRequest{StopFloor: true}) }, nil
	})
}

// configure sends the request through a relay, because the port of a killed node
// may belong to an unrelated process by now.
func (a *arena) configure(ctx context.Context, name string, change httpapi.ClusterRequest) {
	addr, err := a.net.Address(reader, name, 0)
	if err != nil {
		a.fail(err)
		return
	}
	client, err := httpapi.NewClient(addr)
	if err != nil {
		a.fail(err)
		return
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if err := client.Configure(ctx, change); err != nil {
		a.note("change the forgotten floor: " + err.Error())
	}
}
