package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/tenure"
	"example.com/tenure/examples/ledger/store"
	"example.com/tenure/holder"
	"example.com/tenure/node"
)

// An upgradingStore also opens the ledgers of release 68f3dd0, in which a tenant's key
// was its bare name. Epochs and forgotten epochs belong to a key, so those of the fleet's
// key say nothing about a copy that was written under the former key.
type upgradingStore struct {
	ledgers *store.Store
	former  map[string]tenure.Record // by tenant; empty unless that release created the cluster
}

// openStore reads the former keys, and raises each fleet key to the epoch of its former key.
func openStore(ctx context.Context, n *node.Node, cfg Config) (*upgradingStore, error) {
	s := &upgradingStore{ledgers: store.New(cfg.Ledgers), former: make(map[string]tenure.Record)}
	h, err := holder.New(holder.Config{Store: n, Replica: cfg.ID + "-upgrade", TTL: cfg.TTL})
	if err != nil {
		return nil, err
	}
	defer h.Close(ctx)
	for {
		err := s.adoptKeys(ctx, n, h)
		if err == nil {
			return s, nil
		}
		transient := errors.Is(err, tenure.ErrUnavailable) || errors.Is(err, tenure.ErrHeld) || errors.Is(err, tenure.ErrLost) || errors.Is(err, tenure.ErrFenced)
		if !transient || ctx.Err() != nil || n.Err() != nil {
			return nil, fmt.Errorf("read the tenants' keys: %w", err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (s *upgradingStore) adoptKeys(ctx context.Context, n *node.Node, h *holder.Holder) error {
	for listing := (tenure.Listing{Prefix: "tenant-"}); ; {
		page, err := n.List(ctx, listing)
		if err != nil {
			return err
		}
		for _, v := range page.Views {
			s.former[v.Record.Key] = v.Record
			for key := fleetName + "/t/" + v.Record.Key; n.Owner(key).Epoch < v.Record.Epoch; {
				lease, err := h.Acquire(ctx, key)
				if err == nil {
					err = lease.Release(ctx)
				}
				if err != nil {
					return err
				}
			}
		}
		listing.Cursor = page.Cursor
		if page.Cursor == "" {
			return nil
		}
	}
}

func (s *upgradingStore) open(ctx context.Context, tenant string, lease store.Lease) (*store.Ledger, error) {
	if former, ok := s.former[tenant]; ok {
		newest, err := s.ledgers.Latest(ctx, tenant)
		if err != nil {
			return nil, err
		}
		if newest.Epoch <= former.Epoch {
			lease = firstLease{lease, former}
		}
	}
	return s.ledgers.Open(ctx, tenant, lease)
}

// A firstLease is the first one on the fleet's key to open a ledger of the former key.
type firstLease struct {
	store.Lease
	former tenure.Record
}

func (l firstLease) Live(epoch uint64) bool {
	if epoch <= l.former.Epoch {
		return epoch > l.former.ForgottenAtEpoch
	}
	return l.Lease.Live(epoch)
}
