package durable

import (
	"bytes"
	"io/fs"
	"iter"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"example.com/tenure/durable/internal/files"
)

// A MemDisk is a file system in memory. A change to a directory survives a power loss
// for certain only once that directory is synced.
type MemDisk struct {
	mu   sync.Mutex
	root *inode
}

type inode struct {
	data            []byte
	entries, synced map[string]*inode
	unsynced        []change
}

// A change atomically removes one name, adds another, or both.
type change struct {
	from, to string
	node     *inode
}

func (c change) applyTo(entries map[string]*inode) {
	delete(entries, c.from)
	if c.node != nil {
		entries[c.to] = c.node
	}
}

func newDir() *inode { return &inode{entries: map[string]*inode{}, synced: map[string]*inode{}} }

func (n *inode) change(c change) {
	c.applyTo(n.entries)
	n.unsynced = append(n.unsynced, c)
}

func (n *inode) afterPowerLoss(keep func() bool) *inode {
	if n.entries == nil {
		return n
	}
	entries := maps.Clone(n.synced)
	for _, c := range n.unsynced {
		if keep() {
			c.applyTo(entries)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		entries[name] = entries[name].afterPowerLoss(keep)
	}
	return &inode{entries: entries, synced: maps.Clone(entries)}
}

func NewMemDisk() *MemDisk { return &MemDisk{root: newDir()} }

// LosePower asks keep whether each unsynced change survives.
func (m *MemDisk) LosePower(keep func() bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.root = m.root.afterPowerLoss(keep)
}

// Mount returns one process's file backend. before, if not nil, precedes each
// operation and can fail it.
func (m *MemDisk) Mount(before func() error) Backend {
	return files.On(mount{m, before}, "/srv/data", false)
}

type mount struct {
	*MemDisk
	before func() error
}

func elements(path string) []string {
	return strings.FieldsFunc(filepath.ToSlash(path), func(r rune) bool { return r == '/' })
}

func (m mount) at(path string, op func(*inode) error) error {
	if m.before != nil {
		if err := m.before(); err != nil {
			return err
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.root
	for _, name := range elements(path) {
		if n = n.entries[name]; n == nil {
			return fs.ErrNotExist
		}
	}
	return op(n)
}

func (m mount) MkdirAll(path string) error {
	return m.at("/", func(n *inode) error {
		for _, name := range elements(path) {
			if n.entries[name] == nil {
				n.change(change{to: name, node: newDir()})
			}
			n = n.entries[name]
		}
		return nil
	})
}

func (m mount) Create(path string, data []byte) error {
	return m.at(filepath.Dir(path), func(n *inode) error {
		n.change(change{to: filepath.Base(path), node: &inode{data: bytes.Clone(data)}})
		return nil
	})
}

func (m mount) Read(path string) (data []byte, err error) {
	err = m.at(path, func(n *inode) error {
		data = bytes.Clone(n.data)
		return nil
	})
	return data, err
}

func (m mount) Size(path string) (int64, error) {
	data, err := m.Read(path)
	return int64(len(data)), err
}

func (m mount) List(path string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		var names []string
		if err := m.at(path, func(n *inode) error {
			names = slices.Sorted(maps.Keys(n.entries))
			return nil
		}); err != nil {
			yield("", err)
		}
		for _, name := range names {
			if !yield(name, nil) {
				return
			}
		}
	}
}

func (m mount) Rename(from, to string) error {
	return m.at(filepath.Dir(from), func(n *inode) error {
		from, to := filepath.Base(from), filepath.Base(to)
		if n.entries[from] == nil {
			return fs.ErrNotExist
		}
		if target := n.entries[to]; target != nil && target.entries != nil {
			return fs.ErrExist
		}
		n.change(change{from, to, n.entries[from]})
		return nil
	})
}

func (m mount) RemoveAll(path string) error {
	return m.at(filepath.Dir(path), func(n *inode) error {
		n.change(change{from: filepath.Base(path)})
		return nil
	})
}

func (m mount) SyncDir(path string) error {
	return m.at(path, func(n *inode) error {
		for _, c := range n.unsynced {
			c.applyTo(n.synced)
		}
		n.unsynced = nil
		return nil
	})
}
