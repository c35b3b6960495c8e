package state

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
)

// BlockCall names, in a trial key, code of a tenant that has blocked its replica's process.
// No call passes such a trial, so it counts until an operator ends the quarantine or it is stale.
const BlockCall = "block"

// blameBatch limits the keys of one request.
const blameBatch = 256

type listingStore interface {
	tenure.Store
	keyspace.Lister
}

// Blame records that a tenant has blocked the process of owner, which must write no more keys.
// The cause of that crash is known, so Blame also removes the owner's other evidence.
func Blame(ctx context.Context, c listingStore, fleet, owner, tenant string) error {
	t := NewTable(fleet) // without members, so that every trial counts
	var evidence []tenure.Ending
	var trials []string
	for _, kind := range []keys.Kind{keys.Trial, keys.Probation, keys.Opening, keys.Opened} {
		err := keyspace.Each(ctx, c, t.Prefix(kind), func(v tenure.View) {
			t.Put(v.Record, time.Time{})
			if r := v.Record; r.Held && strings.HasPrefix(r.Key, t.Keys.Key(kind, owner, "")) {
				evidence = append(evidence, tenure.Ending{Key: r.Key, Epoch: r.Epoch})
				if kind == keys.Trial {
					trials = append(trials, r.Key)
				}
			}
		})
		if err != nil {
			return err
		}
	}
	earlier := t.suspicion(tenant, func(call string) bool { return call == BlockCall }, false)
	if err := keyspace.Mark(ctx, c, fleet, CallTrial(t.Keys, owner, tenant, BlockCall, earlier.Crashes+1, time.Now())); err != nil {
		return err
	}
	for batch := range slices.Chunk(evidence, blameBatch) {
		for _, r := range c.Release(ctx, tenure.ReleaseRequest{Owner: fleet, Endings: batch}) {
			if r.Err != nil && !errors.Is(r.Err, tenure.ErrLost) {
				return r.Err
			}
		}
	}
	for batch := range slices.Chunk(trials, blameBatch) { // a trial can be a mark, whose record would stay
		if err := keyspace.Unmark(ctx, c, fleet, batch...); err != nil {
			return err
		}
	}
	return nil
}
