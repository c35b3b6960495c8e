// Package migrate moves a data directory from one format to the next.
//
// Format 1 (release 68f3dd0) is converted when the directory is opened:
//
//  1. The converted data is written to a staging directory, synced and read back.
//     The original is only read, and the old release still starts on it.
//  2. raft.db moves into the subdirectory format1. This rename commits the migration.
//  3. The rest of the original follows, and the converted data takes its place.
//
// After a crash, the next open starts over or, after step 2, finishes step 3.
//
// Every entry keeps its index and term, and its conversion depends on nothing but its
// bytes. Nodes therefore migrate independently, also with uncommitted entries.
package migrate

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"example.com/tenure/internal/osfile"
	"example.com/tenure/node/internal/storage"
)

const (
	boltName      = "raft.db"
	walName       = "wal"
	snapshotsName = "snapshots"
	originalName  = "format1"
)

// Disk is [storage.Disk] for a directory of any released format.
func Disk(dir string) storage.Storage { return directory(dir) }

type directory string

func (d directory) Open() (storage.Stores, error) {
	if err := d.migrate(); err != nil {
		return storage.Stores{}, err
	}
	stores, err := storage.Disk(string(d)).Open()
	if err == nil {
		stores.Log = &finalizingLog{LogStore: stores.Log, dir: string(d)}
	}
	return stores, err
}

// ForBackup returns the storage from which to read a stopped node's data. It converts
// a directory of format 1 in memory, so that a backup does not upgrade the node.
// It refuses a directory without data, which Open would initialize.
func ForBackup(data storage.Storage) (storage.Storage, error) {
	d, ok := data.(directory)
	if !ok || d.committed() {
		return data, nil
	}
	if !d.isFormat1() {
		return data, storage.CheckThere(storage.Disk(string(d)))
	}
	lock, err := storage.Lock(string(d))
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	converted := storage.Memory()
	if err := convert(string(d), converted); err != nil {
		return nil, fmt.Errorf("read %s (format 1): %w", d, err)
	}
	return converted, nil
}

func (d directory) migrate() error {
	if !d.isFormat1() && !d.committed() {
		return nil
	}
	lock, err := storage.Lock(string(d))
	if err != nil {
		return err
	}
	defer lock.Close()
	for _, step := range d.remainingSteps() {
		if err := step(); err != nil {
			advice := "keep the directory, fix the cause and start the node again"
			if d.isFormat1() {
				advice = "the original data is unchanged; " + advice
			}
			return fmt.Errorf("migrate %s from format 1: %w; %s", d, err, advice)
		}
	}
	return nil
}

// remainingSteps derives the work from the directory's content alone.
func (d directory) remainingSteps() []func() error {
	var steps []func() error
	switch {
	case d.isFormat1():
		steps = append(steps, d.stage, d.archive(boltName))
	case !d.committed():
		return nil
	}
	if d.isFormat1() || d.has(storage.StagingName, snapshotsName) {
		steps = append(steps, d.archive(walName), d.archive(snapshotsName))
	}
	return append(steps, func() error { return storage.InstallStaged(string(d)) })
}

// stage writes the converted data and prepares the commit.
func (d directory) stage() error {
	if earlier, _ := os.ReadDir(d.path(originalName)); len(earlier) > 0 {
		return fmt.Errorf("%s has files from an earlier migration: move it elsewhere", d.path(originalName))
	}
	staging := d.path(storage.StagingName)
	if err := os.RemoveAll(staging); err != nil {
		return err
	}
	if err := convert(string(d), storage.Disk(staging)); err != nil {
		return errors.Join(err, os.RemoveAll(staging))
	}
	if err := os.MkdirAll(d.path(originalName), 0o700); err != nil {
		return err
	}
	// Without raft.db and without this guard, the old release would start a new cluster.
	return storage.BlockFormat1(string(d))
}

// archive returns the step that moves a part of the original, if it exists, to format1.
func (d directory) archive(name string) func() error {
	return func() error {
		if err := os.Rename(d.path(name), d.path(originalName, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return errors.Join(osfile.SyncDir(d.path(originalName)), osfile.SyncDir(string(d)))
	}
}

func (d directory) isFormat1() bool { return d.has(boltName) && !storage.Initialized(string(d)) }

// committed reports whether a migration was interrupted after its commit.
func (d directory) committed() bool {
	return !d.has(boltName) && d.has(originalName, boltName) &&
		storage.Initialized(d.path(storage.StagingName)) && !storage.Initialized(string(d))
}

func (d directory) has(names ...string) bool {
	_, err := os.Lstat(d.path(names...))
	return err == nil
}

func (d directory) path(names ...string) string {
	return filepath.Join(string(d), filepath.Join(names...))
}
