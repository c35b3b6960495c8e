package durable

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"sync/atomic"

	"example.com/tenure/durable/internal/files"
)

// A keyCopy copies one key. An object has the same name and content in both stores.
type keyCopy struct {
	source      *Store
	from        *reading
	to          keyStore
	transferred atomic.Int64

	// Of the destination.
	head    head
	version string
	names   []string
	objects map[object]bool
	prepare func() error // creates a head, which Put needs
}

func (c *keyCopy) run(ctx context.Context) (err error) {
	// The destination is read first, so that the swap fails if another copy is newer.
	if c.head, c.version, err = c.to.readHeadToReplace(ctx); err != nil {
		return err
	}
	c.prepare = sync.OnceValue(func() error {
		if c.version != "" {
			return nil
		}
		return c.swap(ctx, head{})
	})
	c.from.located, c.from.load = c.begin, c.load
	info, h := c.from.run(ctx), c.from.head
	h.compressed = false // the copy has no history, so 0.4.0 can read it
	switch {
	case info.Err == nil && h.isBin():
		return c.source.copyBin(ctx, bin{c.from.keyStore}, bin{c.to})
	case info.Err != nil || h.seal == 0:
		return info.Err
	case h.empty():
		err = c.begin(ctx)
	case info.Key != "":
		if err = c.prepare(); err == nil {
			err = c.to.replaceName(ctx, keyName{info.Key, info.Lease})
		}
	}
	if err == nil && !c.head.empty() && c.hasAnotherLog() { // a deleted log's kept copy must arrive first
		err = c.source.copyBin(ctx, c.from.bin(), c.to.bin())
	}
	if err == nil && !sameHead(h, c.head) {
		if err = c.swap(ctx, h); err == nil {
			err = c.list(ctx)
		}
	}
	if err != nil {
		return err
	}
	err = c.to.deleteListed(ctx, h, c.version, c.names)
	if errors.Is(err, errSuperseded) {
		return errOverlap
	}
	return err
}

// errOverlap replaces the error for a lost lease, because a copy holds none.
var errOverlap = fmt.Errorf("%w: another process has changed the key in the destination", ErrWrongStore)

// hasAnotherLog reports whether the source has nothing of the log that was copied, as after an
// Erase or a Restore. All objects of another log have later epochs.
func (c *keyCopy) hasAnotherLog() bool {
	source := c.from.head
	oldest := min(cmp.Or(source.snapshot.layers()[0].epoch, source.tail), source.segment(source.first).epoch)
	return source.empty() || oldest > c.head.tail
}

func (c *keyCopy) swap(ctx context.Context, h head) (err error) {
	if c.version, err = c.to.swapHead(ctx, c.version, h); errors.Is(err, errSuperseded) {
		return errOverlap
	}
	c.head = h
	return err
}

func (c *keyCopy) list(ctx context.Context) error {
	c.names, c.objects = nil, make(map[object]bool)
	for name, err := range c.to.backend.List(ctx, c.to.id) {
		if err != nil {
			return err
		}
		c.names = append(c.names, name)
		if o, ok := parseObject(name); ok {
			c.objects[o] = true
		}
	}
	return nil
}

// begin precedes each attempt to read the source. It refuses a source that has gone back
// in time, and deletes what failed attempts have left.
func (c *keyCopy) begin(ctx context.Context) error {
	if c.version == "" {
		return nil
	}
	if err := c.list(ctx); err != nil {
		return err
	}
	source, h := c.from.head, c.head
	if h.seal > source.seal {
		return fmt.Errorf("%w: the copy has epoch %d and the source only %d; the copy has been used, or the source was rolled back", ErrWrongStore, h.seal, source.seal)
	}
	if source.empty() {
		return nil
	}
	if c.sourceHasLost() {
		return fmt.Errorf("%w: the copy has records that the source has lost, so the source was probably rolled back; restore the key from the copy, or copy to a new destination", ErrWrongStore)
	}
	var unused []string
	for o := range c.objects {
		if !o.incomplete && source.obsolete(o) && !h.names(o) {
			unused = append(unused, o.name())
			delete(c.objects, o)
		}
	}
	if h.tail == source.tail {
		h.seal = source.seal // it tells sourceHasLost that a successor may exclude the last segment
	}
	if len(unused) == 0 && h.seal == c.head.seal {
		return nil
	}
	// After the swap, a slower copy cannot publish a head that names the unused objects.
	err := c.swap(ctx, h)
	for batch := range slices.Chunk(unused, deleteBatch) {
		if err == nil {
			err = c.to.backend.Delete(ctx, c.to.id, batch)
		}
	}
	return err
}

// sourceHasLost reports whether the source has the log that was copied, but less of it.
func (c *keyCopy) sourceHasLost() bool {
	source, h := c.from.head, c.head
	if c.hasAnotherLog() {
		return false
	}
	end, writer := h.firstGap(c.objects), h.snapshot.epoch
	if h.seal > h.tail && end > h.tailStart() {
		end--
	}
	if end > h.first {
		writer = h.segment(end - 1).epoch
	}
	return end > source.first && (end > c.from.end || source.segment(end-1).epoch > writer)
}

// load returns an object's payload, and transfers it unless the destination has it intact.
func (c *keyCopy) load(ctx context.Context, o object) ([]byte, error) {
	if c.objects[o] {
		if payload, err := c.to.get(ctx, o); !errors.Is(err, ErrDamaged) {
			return payload, err
		}
	}
	payload, err := c.from.get(ctx, o)
	if err == nil {
		err = c.prepare()
	}
	if err == nil && c.objects[o] {
		err = c.to.backend.Delete(ctx, c.to.id, []string{o.name()})
	}
	if err == nil {
		err = c.to.put(ctx, o, payload)
	}
	if err == nil {
		c.transferred.Add(int64(len(payload)))
	}
	return payload, err
}

func sameHead(a, b head) bool {
	content := func(h head) []byte {
		h.lineage = lineage{}
		data := encodeHead("", h)
		return data[prefixBytes+nonceBytes : len(data)-crc32.Size]
	}
	return a.lineage == b.lineage && bytes.Equal(content(a), content(b))
}

// readHeadToReplace is readHead, but returns a damaged head as an empty one.
func (k keyStore) readHeadToReplace(ctx context.Context) (head, string, error) {
	h, version, err := k.readHead(ctx)
	if files.RepairHead(err) {
		h, version, err = k.readHead(ctx)
	}
	if errors.Is(err, ErrDamaged) && version != "" {
		return head{}, version, nil
	}
	return h, version, err
}

// replaceName stores the name unless it is there.
func (k keyStore) replaceName(ctx context.Context, name keyName) error {
	old, err := k.readName(ctx)
	if old == name {
		return nil
	}
	if old != (keyName{}) || errors.Is(err, ErrDamaged) {
		err = k.backend.Delete(ctx, k.id, []string{nameObject})
	}
	if err != nil {
		return err
	}
	return k.writeName(ctx, name)
}
