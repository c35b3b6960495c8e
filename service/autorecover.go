package service

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"example.com/tenure/client"
	"example.com/tenure/durable"
	"example.com/tenure/internal/clusterrecord"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/seats"
)

// checkAutoRecover refuses a store that other hosts cannot share. Each replica would find no
// record there, and could create its own cluster.
func (o *Options) checkAutoRecover() error {
	switch {
	case !o.AutoRecover:
		return nil
	case !o.hasSeats():
		return errors.New("--auto-recover requires --seeds: only replicas that choose their voters can replace them")
	case !seats.OnLoopback(o.NodeAdvertise) && isInside(o.Store, o.Data):
		return invalid("--store", o.Store, "a URL, or a directory outside --data that all replicas share, for a replica with --auto-recover")
	}
	return nil
}

func isInside(store, dir string) bool {
	if strings.Contains(store, "://") {
		return false
	}
	store, _ = filepath.Abs(store) // without a working directory, nothing is inside
	dir, _ = filepath.Abs(dir)
	below, err := filepath.Rel(dir, store)
	return err == nil && filepath.IsLocal(below)
}

// openRecord returns nil without AutoRecover. It opens the store a second time, because a voter
// must respond to a challenge even while the tenants occupy every connection.
func (r *Replica) openRecord(ctx context.Context) (_ clusterrecord.Slot, err error) {
	if !r.options.AutoRecover {
		return nil, nil
	}
	r.recordAt, err = r.options.openStore(ctx)
	if err != nil {
		return nil, fmt.Errorf("--store: %w", err)
	}
	return clusterrecord.SlotOf(durable.New(r.recordAt.Backend)), nil
}

// allUsePermits reports whether no member of the fleet runs an older release, or lacks AutoRecover.
func (r *Replica) allUsePermits(ctx context.Context, cluster *client.Client) (bool, error) {
	members, err := state.LiveMembers(ctx, cluster, r.name)
	return !slices.ContainsFunc(members, func(p *state.Peer) bool { return !p.Attrs.Has(state.AttrPermits) }), err
}

// withPermitCheck makes a fleet's Ping fail once the store has cost the replica its permit. The record has
// its own connections, so the store may otherwise seem reachable to a replica that can open no gate.
func (r *Replica) withPermitCheck(ping func(context.Context) error) func(context.Context) error {
	if !r.options.AutoRecover {
		return ping
	}
	return func(ctx context.Context) error {
		if err := ping(ctx); err != nil {
			return err
		}
		return r.member.CheckPermit()
	}
}
