package main

import (
	"context"
	"regexp"
	"strings"

	"example.com/tenure/durable"
	"example.com/tenure/holder"
	"example.com/tenure/node"
	"example.com/tenure/service"
)

// This file lets the cart continue with the flags and the data of its earlier releases. A copy of
// the program does not need it. To upgrade from the cart of 0.7.0, first stop all its replicas.

// onLoopback matches a list of loopback addresses.
var onLoopback = regexp.MustCompile(`^([\s,]|(127\.[\d.]+|localhost|\[::1\]):\d+)*$`)

// keepOldSettings keeps the node's files in -data instead of a subdirectory, and lets replicas
// whose nodes are on loopback serve clients on any address.
func keepOldSettings(o *service.Options) {
	o.ConfigureNode = func(c *node.Config) { c.Dir = o.Data }
	o.Insecure = o.Insecure || onLoopback.MatchString(strings.Join(o.Seeds, ",")+","+o.NodeListen+","+o.NodeAdvertise)
}

// logKey returns the key of a cart's log, which is normally the cart's name.
//
// The cart of 0.7.0 had other lease keys, so the store does not let this program write to its
// logs. logKey loads the items of such a log into c, and returns a second key for later items.
func (s *shop) logKey(ctx context.Context, name string, lease *holder.Lease, c *cart) (string, error) {
	info, err := s.store.Stat(ctx, name)
	if err != nil || info.Lease != name {
		return name, nil // Store.Open creates a missing log, and refuses an old one
	}
	_, err = s.store.Export(ctx, name, durable.Options{Apply: c.apply})
	return lease.Key(), err
}
