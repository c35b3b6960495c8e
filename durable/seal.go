package durable

import (
	"context"
	"errors"
	"fmt"

	"example.com/tenure/holder"
)

// A Sealed is a key to which no earlier owner can add an acknowledged record. Whatever
// [Store.Export] reads meanwhile is therefore complete, and a state that is derived from
// it can replace the log without losing a write.
//
// Call at most one of Restore and RestoreAt, and then Close.
type Sealed struct {
	claim   *claim
	lease   *holder.Lease
	head    head
	version string
	used    bool // objects may have been stored under the lease's epoch
}

// Seal fences off the key's earlier owners, as Open does, but leaves the lease's epoch free
// for a restore. After [ErrNotFound], [ErrForgotten] or [ErrDamaged] it has written nothing,
// and [Store.Restore] still accepts the lease.
func (s *Store) Seal(ctx context.Context, key string, lease *holder.Lease) (*Sealed, error) {
	c, err := s.forKey(key, lease)
	if err != nil {
		return nil, opError("seal", key, err)
	}
	z := &Sealed{claim: c, lease: lease}
	err = z.seal(ctx)
	for errors.Is(err, errSuperseded) {
		err = z.seal(ctx)
	}
	if err != nil {
		return nil, opError("seal", key, err)
	}
	return z, nil
}

func (z *Sealed) seal(ctx context.Context) error {
	c, epoch := z.claim, z.lease.Epoch()
	h, version, err := c.inspect(ctx)
	switch {
	case err != nil:
		return err
	case h.lost():
		return damagedError(c.id+"/head", "missing")
	case h.seal >= epoch:
		return sealedError(epoch, h.seal)
	case h.empty():
		return ErrNotFound
	case !z.lease.Live(h.tail):
		return fmt.Errorf("%w: it has epoch %d and the key is forgotten up to epoch %d", ErrForgotten, h.tail, z.lease.ForgottenAtEpoch())
	}
	if err := c.prepareRestore(ctx, epoch); err != nil {
		return err
	}
	z.head = c.sealedForRestore(h, epoch)
	z.version, err = c.publish(ctx, version, z.head)
	return err
}

// Restore is [Store.Restore] for the whole log in from. It changes nothing if the lease's
// gate has closed, or if a later owner has opened the key.
func (z *Sealed) Restore(ctx context.Context, from *Store) (KeyInfo, error) {
	return z.restore(ctx, func(r *restoration) error {
		r.gated = true
		return r.readFrom(ctx, from, 0)
	})
}

// RestoreAt is [Store.RestoreAt] for a point that [Store.PointAt] has returned. It also accepts
// one that has expired since, until a sweep deletes it. It changes nothing if a later owner has
// opened the key.
func (z *Sealed) RestoreAt(ctx context.Context, at Point) (KeyInfo, error) {
	return z.restore(ctx, func(r *restoration) error { return r.readPast(ctx, at, acceptExpired) })
}

func (z *Sealed) restore(ctx context.Context, read func(*restoration) error) (KeyInfo, error) {
	key := z.claim.want.Key
	if z.used {
		return KeyInfo{}, opError("restore", key, sealedError(z.lease.Epoch(), z.head.seal))
	}
	r := &restoration{claim: z.claim, lease: z.lease, source: newSpool(0)}
	defer r.source.close()
	info, err := r.load(read)
	if err == nil {
		z.used = true
		err = r.supersede(ctx, z.head, z.version)
	}
	info.Undo = r.undo
	return info, opError("restore", key, err)
}

// Close leaves the log as it is, unless it has been restored. It decides on an earlier owner's
// last write, which otherwise stays [ErrUndecided] until the next Open.
func (z *Sealed) Close(ctx context.Context) error {
	if z.used { // a new tail would take in the segments of a failed restore
		return nil
	}
	z.used = true
	end, _, err := z.claim.survey(ctx, z.head)
	if err == nil {
		_, err = z.claim.swapHead(ctx, z.version, z.head.withNewTail(end))
	}
	return opError("close", z.claim.want.Key, err)
}
