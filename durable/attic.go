package durable

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// atticPrefix starts the name of every object of a key's history.
const atticPrefix = "past-"

// attic returns where the key's history is kept, so that Open does not have to list it.
// The attic of an attic is its key.
func (k keyStore) attic() keyStore {
	id, _ := hex.DecodeString(k.id) // an ID is hexadecimal
	id[len(id)-1] ^= 0xff
	return keyStore{backend: k.backend, id: hex.EncodeToString(id), buffers: k.buffers, stats: k.stats}
}

// An upload identifies one attempt to write a snapshot, and the chapter that it creates.
// A later upload compares greater.
type upload struct{ Epoch, Number uint64 }

func (u upload) compare(v upload) int {
	return cmp.Or(cmp.Compare(u.Epoch, v.Epoch), cmp.Compare(u.Number, v.Number))
}

// The kinds of objects in an attic.
const (
	indexKind = "index" // describes a chapter
	packKind  = "pack"  // holds segments of a chapter
	partKind  = "snap"  // a replaced part of a snapshot, which chapters share
)

// A pastObject identifies an object in an attic.
type pastObject struct {
	kind string
	upload
	part uint64
}

func pastPart(o object) pastObject { return pastObject{partKind, upload{o.epoch, o.number}, o.part} }

func (p pastObject) name() string {
	return fmt.Sprintf("%s%s-%d-%d-%d", atticPrefix, p.kind, p.Epoch, p.Number, p.part)
}

// parsePast also accepts the remains of an interrupted Put.
func parsePast(name string) (p pastObject, ok bool) {
	name, _, _ = strings.Cut(name, ".")
	kind, numbers, _ := strings.Cut(strings.TrimPrefix(name, atticPrefix), "-")
	p.kind = kind
	_, _ = fmt.Sscanf(numbers, "%d-%d-%d", &p.Epoch, &p.Number, &p.part) // a bad number fails the comparison below
	return p, p.name() == name && (kind == indexKind || kind == packKind || kind == partKind)
}

func (k keyStore) putPast(ctx context.Context, p pastObject, payload []byte) (err error) {
	stored := len(payload)
	if k.compress {
		stored, err = k.attic().putCompressed(ctx, p.name(), payload)
	} else {
		err = k.attic().putNamed(ctx, p.name(), payload)
	}
	if err == nil {
		k.stats.historyWritten.Add(uint64(stored))
	}
	return err
}

func (k keyStore) getPast(ctx context.Context, p pastObject) ([]byte, error) {
	return k.attic().getNamed(ctx, p.name())
}

// createAttic gives the attic the head that Put needs. Every release skips an empty head.
func (k keyStore) createAttic(ctx context.Context) error {
	_, version, err := k.attic().readHeadToReplace(ctx)
	if err == nil && version == "" {
		if _, err = k.attic().swapHead(ctx, "", head{}); errors.Is(err, errSuperseded) {
			return nil
		}
	}
	return err
}

// listPast returns the names of the attic's objects that match.
func (k keyStore) listPast(ctx context.Context, match func(pastObject) bool) (names []string, err error) {
	for name, err := range k.backend.List(ctx, k.attic().id) {
		if err != nil {
			return nil, fmt.Errorf("list the history: %w", err)
		}
		if p, ok := parsePast(name); ok && match(p) {
			names = append(names, name)
		}
	}
	return names, nil
}

func (k keyStore) deletePast(ctx context.Context, unused func(pastObject) bool) error {
	names, err := k.listPast(ctx, unused)
	if err != nil {
		return err
	}
	return k.deletePastNames(ctx, names)
}

// deletePastNames deletes the indexes first, so that a chapter is either whole or absent.
func (k keyStore) deletePastNames(ctx context.Context, names []string) error {
	isIndex := func(name string) bool { return strings.HasPrefix(name, atticPrefix+indexKind) }
	indexes := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !isIndex(name) })
	for _, group := range [][]string{indexes, slices.DeleteFunc(names, isIndex)} {
		for batch := range slices.Chunk(group, deleteBatch) {
			if err := k.backend.Delete(ctx, k.attic().id, batch); err != nil {
				return fmt.Errorf("delete history: %w", err)
			}
		}
	}
	return nil
}

// eraseHistory deletes the history of a key that had no log when it was sealed by an epoch.
func (k keyStore) eraseHistory(ctx context.Context, seal uint64) error {
	return k.deletePast(ctx, func(p pastObject) bool { return p.Epoch <= seal })
}
