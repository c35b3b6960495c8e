package durable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
)

// Settings apply to a whole store, in addition to [Identity.Retention]. A copy of the store
// gets them too. Version 0.4.0 drops them when it sets the retention or adopts the store.
type Settings struct {
	Compression bool          `json:"compression"`  // see [Store.SetCompression]
	KeepDeleted time.Duration `json:"keep_deleted"` // see [Store.SetKeepDeleted]
}

// storedSettings are the part of an identity record that 0.4.0 does not know.
type storedSettings struct {
	Compression *bool         `json:"compression,omitempty"` // nil until it is chosen
	KeepDeleted time.Duration `json:"keep_deleted,omitempty"`
	Unswept     bool          `json:"unswept,omitempty"` // no sweep has begun since the retention was turned off
}

func (s storedSettings) compresses() bool { return s.Compression != nil && *s.Compression }

// Settings reads the store's settings.
func (s *Store) Settings(ctx context.Context) (Settings, error) {
	id, err := s.checkRecord(ctx)
	if err != nil {
		return Settings{}, fmt.Errorf("durable: %w", err)
	}
	return Settings{Compression: id.compresses(), KeepDeleted: id.KeepDeleted}, nil
}

// A requirement is what every replica must support before a setting is turned on.
type requirement struct {
	protocol int    // the first version of the fleet protocol that does
	older    string // describes a replica with an earlier version
}

var (
	noRequirement      = requirement{}
	historySupport     = requirement{3, "0.3.0 or earlier, which cannot open a tenant that records history"}
	compressionSupport = requirement{4, "0.4.0 or earlier, which cannot open a tenant with a compressed history"}
	keepingSupport     = requirement{4, "0.4.0 or earlier, which keeps no copy of a tenant that it deletes"}
)

var errOlderReplica = errors.New("upgrade all replicas first")

// SetCompression sets whether history is compressed, from each key's next checkpoint or
// restore. [Store.Bind] turns it on for a new store. It has no effect without a retention.
//
// Version 0.4.0 refuses a key with [ErrUnknownFormat] once it has had compressed history, even
// after compression is turned off. So turning it on fails while such a replica is a member of
// the fleet. cluster can be nil if the store is bound to no fleet.
func (s *Store) SetCompression(ctx context.Context, cluster Cluster, fleet string, on bool) error {
	needed := noRequirement
	if on {
		needed = compressionSupport
	}
	b := binding{s, cluster, keys.Fleet(fleet)}
	if err := b.change(ctx, needed, func(id *identityRecord) { id.Compression = &on }); err != nil {
		return fmt.Errorf("durable: set the compression: %w", err)
	}
	return nil
}

// change updates the store's settings, provided that the fleet meets the requirement.
func (b binding) change(ctx context.Context, needed requirement, update func(*identityRecord)) error {
	s := b.store
	id, err := s.checkIdentity(ctx)
	if err != nil {
		return err
	}
	if needed != noRequirement && (id.Fleet != "" || b.cluster != nil) {
		if err := cmp.Or(b.validate(), b.accept(id)); err != nil {
			return err
		}
		if err := b.refuseOlder(ctx, needed); err != nil {
			return err
		}
	}
	if err := s.createIdentity(ctx); err != nil {
		return err
	}
	_, err = updateRecord(ctx, s.at(identityID), func(id *identityRecord) error {
		if id.ID != s.id() {
			return fmt.Errorf("%w: its identity has changed to %s", ErrWrongStore, id.name())
		}
		update(id)
		return nil
	})
	return err
}

// refuseOlder fails if a running replica does not meet the requirement.
func (b binding) refuseOlder(ctx context.Context, needed requirement) error {
	var older []string
	err := keyspace.Each(ctx, b.cluster, b.fleet.Members(), func(v tenure.View) {
		_, query, _ := strings.Cut(v.Record.Key, "?")
		attrs, _ := url.ParseQuery(query)
		if protocol, _ := strconv.Atoi(attrs.Get("v")); v.Record.Held && !v.Expired && protocol < needed.protocol {
			older = append(older, v.Record.Owner)
		}
	})
	if err == nil && len(older) > 0 {
		return fmt.Errorf("replica %s uses Tenure %s; %w", tenure.Quote(older[0]), needed.older, errOlderReplica)
	}
	return err
}

// compressIfNew turns compression on for a store without keys, if every replica supports it.
func (b binding) compressIfNew(ctx context.Context, id *identityRecord) error {
	if used, err := b.store.hasKeys(ctx); err != nil || used || id.Compression != nil {
		return err
	}
	err := b.refuseOlder(ctx, compressionSupport)
	if errors.Is(err, errOlderReplica) {
		return nil
	}
	on := true
	id.Compression = &on
	return err
}
