package durable

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"iter"
	"path/filepath"
	"strings"
	"sync/atomic"

	"example.com/tenure"
)

// Dir returns a backend that keeps its data in files under path, which it creates on
// the first write. It takes no locks, so a paused process cannot block its successor.
// It reserves 256 KiB, so that keys can be opened and erased on a full disk.
//
// All processes must see the same directory entries at the same time, and renames must
// be atomic. A local POSIX file system qualifies. NFS and SMB with client caching,
// FUSE mounts of object stores, and Windows do not.
func Dir(path string) Backend {
	root, err := filepath.Abs(path)
	if path == "" {
		err = &tenure.InvalidError{Field: "path", Value: `""`, Bound: "a directory"}
	}
	return &dirBackend{disk: osDisk{}, root: root, rootErr: err, reserve: reserve{pieces: reservePieces}}
}

// A dirBackend keeps an ID's objects in ROOT/ID[:2]/ID and its head in the
// subdirectory "head".
type dirBackend struct {
	disk       disk
	root       string
	rootErr    error
	rootSynced atomic.Bool
	rootSeen   atomic.Bool // a missing root is then a missing volume
	reserve    reserve
}

// keyDir validates the arguments of a call and returns the ID's directory.
func (d *dirBackend) keyDir(ctx context.Context, id string, names ...string) (string, error) {
	if !isID(id) {
		return "", &tenure.InvalidError{Field: "id", Value: tenure.Quote(id), Bound: "64 lowercase hexadecimal digits"}
	}
	for _, name := range names {
		if name == "" || name == headDir || name[0] == '.' || strings.ContainsAny(name, `/\`) {
			return "", &tenure.InvalidError{Field: "name", Value: tenure.Quote(name), Bound: "an object name"}
		}
	}
	return filepath.Join(d.root, id[:2], id), cmp.Or(d.rootErr, ctx.Err())
}

func (d *dirBackend) Put(ctx context.Context, id, name string, data []byte) error {
	dir, err := d.keyDir(ctx, id, name)
	if err != nil {
		return err
	}
	if err := d.fillReserve(); err != nil {
		return err
	}
	path := filepath.Join(dir, name)
	temp := path + "." + rand.Text()
	if err = d.disk.create(temp, data); err == nil {
		err = d.disk.rename(temp, path)
	}
	if err != nil {
		_ = d.disk.removeAll(temp) // Sweep retries
		return err
	}
	return d.disk.syncDir(dir)
}

func (d *dirBackend) Get(ctx context.Context, id, name string) ([]byte, error) {
	dir, err := d.keyDir(ctx, id, name)
	if err != nil {
		return nil, err
	}
	data, err := d.disk.read(filepath.Join(dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrAbsent
	}
	return data, err
}

func (d *dirBackend) Delete(ctx context.Context, id string, names []string) error {
	dir, err := d.keyDir(ctx, id, names...)
	if err != nil {
		return err
	}
	// The writer of the head that made these objects obsolete may not have synced it yet.
	if err := d.disk.syncDir(filepath.Join(dir, headDir)); err != nil {
		return err
	}
	for _, name := range names {
		if err := d.disk.removeAll(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return d.disk.syncDir(dir)
}

func (d *dirBackend) List(ctx context.Context, id string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		dir, err := d.keyDir(ctx, id)
		if err != nil {
			yield("", err)
			return
		}
		for name, err := range d.disk.list(dir) {
			if name == headDir || strings.HasPrefix(name, stagingPrefix) || errors.Is(err, fs.ErrNotExist) {
				continue
			}
			if !yield(name, err) {
				return
			}
		}
	}
}

func (d *dirBackend) IDs(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for shard, err := range d.disk.list(d.root) {
			if err = cmp.Or(d.rootErr, ctx.Err(), err); err != nil && !errors.Is(err, fs.ErrNotExist) {
				yield("", err)
				return
			}
			if len(shard) != 2 { // for example lost+found
				continue
			}
			for id, err := range d.disk.list(filepath.Join(d.root, shard)) {
				if !yield(id, err) || err != nil {
					return
				}
			}
		}
	}
}
