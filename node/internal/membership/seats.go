package membership

import (
	"context"
	"time"

	"example.com/tenure/fsm"
	"example.com/tenure/internal/bootstrap"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
)

// With voter seats, a node neither bootstraps nor joins a cluster on its own. It stays empty until
// its keeper requests its admission or calls Init.

// CreateAlone creates a cluster whose only member is this node. That needs no consensus.
func (m *Membership) CreateAlone(ctx context.Context) error {
	base, chosen := bootstrap.ChosenBase(ctx)
	if !chosen {
		base = bootstrap.EpochBase(time.Now())
	}
	self := bootstrap.Member{ID: m.cfg.ID, Incarnation: m.self.Get().Incarnation, Addr: m.Addr()}
	c := &bootstrap.Cluster{
		ID: identity.NewToken(), LargestTTL: m.cfg.LargestTTL, EpochBase: base, Version: fsm.NewestVersion(),
		Members: []bootstrap.Member{self},
	}
	if m.cfg.Arbiter != nil {
		first := httpapi.Lineage{ClusterID: c.ID, LargestTTLMillis: c.LargestTTL.Milliseconds(), HighestEpoch: c.EpochBase}
		if err := m.cfg.Arbiter.ClaimFirst(ctx, first); err != nil {
			return err
		}
	}
	return m.learn(c)
}

// Reach identifies the node at a spare's address, and keeps no connection to it.
func (m *Membership) Reach(ctx context.Context, addr string) (*wire.Identity, error) {
	who, err := m.lookAt(ctx, addr)
	if err == nil && who.ClusterID == "" {
		m.conns.Drop(addr)
	}
	return who, err
}
