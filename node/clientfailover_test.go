package node_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/internal/route"
	"example.com/tenure/jepsen-lite/virtual"
	"example.com/tenure/node"
)

// behindOneName reaches the nodes only through the name "tenure".
type behindOneName struct{ node.Network }

func (b behindOneName) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr != "tenure:1" {
		return nil, fmt.Errorf("dial %s: no route", addr)
	}
	return b.Network.Dial(ctx, addr)
}

// clientOperations set up one kind of call while the cluster is healthy. The
// returned function makes the call after a fault, once "k/new" has an owner.
var clientOperations = map[string]func(s *site, c *client.Client, key string) func(context.Context) error{
	"acquire": func(s *site, c *client.Client, key string) func(context.Context) error {
		return func(ctx context.Context) error { // without an earlier connection
			_, err := acquire(ctx, c, key, "o", "1", time.Minute, time.Minute)
			return err
		}
	},
	"renew and release": func(s *site, c *client.Client, key string) func(context.Context) error {
		grant, err := acquire(s.Context(), c, key, "o", "1", time.Minute, 0)
		s.must(err)
		return func(ctx context.Context) error {
			_, err := renew(ctx, c, key, "o", grant.Record.Epoch, time.Minute)
			return errors.Join(err, release(ctx, c, key, "o", grant.Record.Epoch))
		}
	},
	"get and list": func(s *site, c *client.Client, key string) func(context.Context) error {
		read := func(ctx context.Context) error {
			_, getErr := c.Get(ctx, key)
			_, listErr := c.List(ctx, tenure.Listing{})
			return errors.Join(getErr, listErr)
		}
		s.must(read(s.Context()))
		return read
	},
	"watch": func(s *site, c *client.Client, _ string) func(context.Context) error {
		w, err := c.Watch(tenure.WatchOptions{Prefix: "k/"})
		s.must(err)
		return func(ctx context.Context) error {
			defer w.Close()
			_, err := w.Next(ctx) // the change, or notice that it was missed
			return err
		}
	},
}

func TestClientLeavesAUselessNode(t *testing.T) {
	lookup := func(_ context.Context, host string) ([]string, error) {
		if host == "tenure" {
			return []string{"n1", "n2", "n3"}, nil
		}
		return []string{host}, nil
	}
	for name, inject := range map[string]func(s *site, disk *virtual.Disk) (heal func()){
		"partitioned": func(s *site, _ *virtual.Disk) func() { return s.cut("n1", "n2", "n3") },
		"frozen":      func(s *site, _ *virtual.Disk) func() { s.hosts["n1"].Freeze(); return s.hosts["n1"].Thaw },
		"hung disk":   func(_ *site, disk *virtual.Disk) func() { return disk.Hang() },
	} {
		for _, order := range [][]string{{"n1", "n2", "n3"}, {"n2", "n1", "n3"}} {
			onSite(t, name+" n1, leader "+order[0], func(s *site) {
				disk := virtual.NewDisk(1, func(uint64) {}, func() {})
				s.change = func(host string, cfg *node.Config) {
					cfg.Storage = node.MemoryStorage()
					if host == "n1" {
						cfg.Storage = disk
					}
				}
				s.bootstrap(order...)
				app := s.net.Host("app")
				calls := map[string]func(context.Context) error{}
				for operation, prepare := range clientOperations {
					for via, cfg := range map[string]client.Config{
						"list":     {Addrs: []string{"n1:1", "n2:1", "n3:1"}, Network: app},
						"name":     {Addrs: []string{"tenure:1"}, Network: route.RoundRobin(app, lookup)},
						"balancer": {Addrs: []string{"tenure:1"}, Network: behindOneName{route.RoundRobin(app, lookup)}},
					} {
						c, err := client.Dial(cfg)
						s.must(err)
						defer c.Close()
						key := operation + " via " + via
						calls[key] = prepare(s, c, key)
					}
				}
				defer inject(s, disk)()
				_, err := acquire(within(s.T, time.Minute), s.nodes["n3"], "k/new", "o", "1", time.Minute, 0)
				s.must(err)
				var running sync.WaitGroup
				for key, call := range calls {
					running.Go(func() {
						if err := call(within(s.T, 15*time.Second)); err != nil {
							s.Errorf("%s: %v", key, err)
						}
					})
				}
				running.Wait()
			})
		}
	}
}
