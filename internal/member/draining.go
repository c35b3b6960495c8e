package member

import (
	"context"
	"errors"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/node"
)

// QuietPeriod is how long no replica must have drained before a service's fixed voter stops.
const QuietPeriod = time.Second

// StoppingPrefix and a replica's ID make the key with which a replica that is no member of its
// fleet asks the fixed voters to wait for its shutdown.
func StoppingPrefix(service string) string { return service + "/stopping/" }

// A draining is a service's fixed voter. Its Leave waits while other replicas hand their tenants over.
type draining struct {
	*node.Node
	unseated
	cfg    Config
	client *client.Client
}

func (d *draining) Close() error { return errors.Join(d.client.Close(), d.Node.Close()) }

func (d *draining) Leave(ctx context.Context) error {
	if d.Err() != nil {
		return nil
	}
	d.awaitOtherDrains(ctx)
	if endsQuorum(d.Status()) {
		d.cfg.Log.Warn("this voter's exit ends the quorum; no tenant is served until a majority of the voters runs again", "id", d.cfg.Node.ID)
	}
	return nil
}

// awaitOtherDrains returns once no replica has been draining for QuietPeriod.
// Replicas that stop together need the nodes to release their leases.
func (d *draining) awaitOtherDrains(ctx context.Context) {
	for last := time.Now(); time.Since(last) < QuietPeriod && ctx.Err() == nil; time.Sleep(QuietPeriod / 10) {
		attempt, cancel := context.WithTimeout(ctx, QuietPeriod)
		replicas, err := state.LiveMembers(attempt, d.Node, d.cfg.Name)
		stopping, _ := d.List(attempt, tenure.Listing{Prefix: StoppingPrefix(d.cfg.Name)})
		cancel()
		if err == nil && len(replicas)+len(stopping.Views) == 0 && len(d.cfg.Client.Addrs) == 1 {
			return
		}
		drains := slices.ContainsFunc(replicas, func(p *state.Peer) bool { return p.Leaving })
		if drains || slices.ContainsFunc(stopping.Views, func(v tenure.View) bool { return v.Record.Held && !v.Expired }) {
			last = time.Now()
		}
	}
}

// endsQuorum reports whether the other reachable voters are no majority. It is false
// for a cluster of one node, whose exit always ends it.
func endsQuorum(s tenure.Status) bool {
	voters, others := 0, 0
	for _, m := range s.Members {
		if m.Voter {
			voters++
			if m.Reachable && m.ID != s.ID {
				others++
			}
		}
	}
	return voters > 1 && others == voters/2
}
