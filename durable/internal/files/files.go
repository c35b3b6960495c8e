// Package files is the backend of durable.Dir.
package files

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
	"example.com/tenure/durable/internal/contract"
)

// New returns a backend on the files under path.
func New(path string) *Backend {
	root, err := filepath.Abs(path)
	if path == "" {
		err = &tenure.InvalidError{Field: "path", Value: `""`, Bound: "a directory"}
	}
	d := On(&osDisk{root: root}, root, true)
	d.rootErr = err
	return d
}

// On returns a backend under an absolute path of a disk, with or without reserved space.
func On(disk Disk, root string, reserved bool) *Backend {
	d := &Backend{disk: disk, root: root}
	if reserved {
		d.reserve.pieces = reservePieces
	}
	return d
}

// A Backend keeps an ID's objects in ROOT/ID[:2]/ID and its head in the
// subdirectory "head".
type Backend struct {
	disk       Disk
	root       string
	rootErr    error
	rootSynced atomic.Bool
	rootSeen   atomic.Bool // a missing root is then a missing volume
	reserve    reserve
}

// keyDir validates the arguments of a call and returns the ID's directory.
func (d *Backend) keyDir(ctx context.Context, id string, names ...string) (string, error) {
	if !contract.IsID(id) {
		return "", &tenure.InvalidError{Field: "id", Value: tenure.Quote(id), Bound: "64 lowercase hexadecimal digits"}
	}
	for _, name := range names {
		if name == "" || name == headDir || name[0] == '.' || strings.ContainsAny(name, `/\`) {
			return "", &tenure.InvalidError{Field: "name", Value: tenure.Quote(name), Bound: "an object name"}
		}
	}
	return filepath.Join(d.root, id[:2], id), cmp.Or(d.rootErr, ctx.Err())
}

func (d *Backend) Put(ctx context.Context, id, name string, data []byte) error {
	dir, err := d.keyDir(ctx, id, name)
	if err != nil {
		return err
	}
	if err := d.fillReserve(); err != nil {
		return err
	}
	path := filepath.Join(dir, name)
	temp := path + "." + rand.Text()
	if err = d.disk.Create(temp, data); err == nil {
		err = d.disk.Rename(temp, path)
	}
	if err != nil {
		_ = d.disk.RemoveAll(temp) // Sweep retries
		return err
	}
	return d.disk.SyncDir(dir)
}

func (d *Backend) Get(ctx context.Context, id, name string) ([]byte, error) {
	dir, err := d.keyDir(ctx, id, name)
	if err != nil {
		return nil, err
	}
	data, err := d.disk.Read(filepath.Join(dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, contract.ErrAbsent
	}
	return data, err
}

func (d *Backend) Delete(ctx context.Context, id string, names []string) error {
	dir, err := d.keyDir(ctx, id, names...)
	if err != nil {
		return err
	}
	// The writer of the head that made these objects obsolete may not have synced it yet.
	if err := d.disk.SyncDir(filepath.Join(dir, headDir)); err != nil {
		return err
	}
	for _, name := range names {
		if err := d.disk.RemoveAll(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return d.disk.SyncDir(dir)
}

func (d *Backend) List(ctx context.Context, id string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		dir, err := d.keyDir(ctx, id)
		if err != nil {
			yield("", err)
			return
		}
		for name, err := range d.disk.List(dir) {
			if name == headDir || strings.HasPrefix(name, stagingPrefix) || errors.Is(err, fs.ErrNotExist) {
				continue
			}
			if !yield(name, err) {
				return
			}
		}
	}
}

// Size returns the total size of an ID's objects.
func (d *Backend) Size(ctx context.Context, id string) (total int64, err error) {
	for name, err := range d.List(ctx, id) {
		if err != nil {
			return 0, err
		}
		size, err := d.disk.Size(filepath.Join(d.root, id[:2], id, name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return 0, err
		}
		total += size
	}
	return total, nil
}

func (d *Backend) IDs(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for shard, err := range d.disk.List(d.root) {
			if err = cmp.Or(d.rootErr, ctx.Err(), err); err != nil && !errors.Is(err, fs.ErrNotExist) {
				yield("", err)
				return
			}
			if len(shard) != 2 { // for example lost+found
				continue
			}
			for id, err := range d.disk.List(filepath.Join(d.root, shard)) {
				if !yield(id, err) || err != nil {
					return
				}
			}
		}
	}
}
