package durable

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Compare-and-swap on files. The head directory holds the content as data-VERSION and
// one empty marker, head-VERSION. A swap renames the marker, which fails if another
// swap has renamed it first. A version is GENERATION-RANDOM.
const (
	headDir       = "head"
	markerPrefix  = "head-"
	dataPrefix    = "data-"
	stagingPrefix = "head." // a first head directory before it is renamed into place

	headReadAttempts = 50
)

// generation returns 0 for an empty or malformed version.
func generation(version string) uint64 {
	number, _, _ := strings.Cut(version, "-")
	n, _ := strconv.ParseUint(number, 10, 64)
	return n
}

func (d *dirBackend) Head(ctx context.Context, id string) ([]byte, string, error) {
	dir, err := d.keyDir(ctx, id)
	if err != nil {
		return nil, "", err
	}
	dir = filepath.Join(dir, headDir)
	// During a swap a listing can show no marker or two, and the content can vanish.
	for attempt := range time.Duration(headReadAttempts) {
		versions, err := d.suffixes(dir, markerPrefix)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, "", ErrAbsent
		}
		if err != nil {
			return nil, "", err
		}
		if len(versions) == 1 {
			data, err := d.disk.read(filepath.Join(dir, dataPrefix+versions[0]))
			if !errors.Is(err, fs.ErrNotExist) {
				return data, versions[0], err
			}
		}
		if err := sleep(ctx, attempt*100*time.Microsecond); err != nil {
			return nil, "", err
		}
	}
	return nil, "", damagedError(dir, "expected exactly one marker and its data file")
}

func (d *dirBackend) Swap(ctx context.Context, id, old string, data []byte) (string, error) {
	dir, err := d.keyDir(ctx, id, markerPrefix+old)
	if err != nil {
		return "", err
	}
	version := fmt.Sprintf("%d-%s", generation(old)+1, rand.Text())
	if old == "" {
		return version, d.createHead(dir, version, data)
	}
	return version, d.replaceHead(dir, old, version, data)
}

// createHead renames a complete head directory into place, which fails if one exists.
func (d *dirBackend) createHead(dir, version string, data []byte) error {
	staging := filepath.Join(dir, stagingPrefix+version)
	if err := d.disk.mkdirAll(staging); err != nil {
		return err
	}
	defer d.disk.removeAll(staging)
	if err := d.disk.create(filepath.Join(staging, dataPrefix+version), data); err != nil {
		return err
	}
	if err := d.disk.create(filepath.Join(staging, markerPrefix+version), nil); err != nil {
		return err
	}
	// The parents are synced before the rename, so that no later swap has to do it.
	if err := d.syncDirs(staging, filepath.Dir(dir), d.root); err != nil {
		return err
	}
	if err := d.syncRootParents(); err != nil {
		return err
	}
	if err := d.disk.rename(staging, filepath.Join(dir, headDir)); errors.Is(err, fs.ErrExist) {
		return ErrConflict
	} else if err != nil {
		return err
	}
	return d.disk.syncDir(dir)
}

func (d *dirBackend) replaceHead(dir, old, version string, data []byte) error {
	heads := filepath.Join(dir, headDir)
	content := filepath.Join(heads, dataPrefix+version)
	if err := d.disk.create(content, data); err != nil {
		_ = d.disk.removeAll(content) // the next swap retries
		return err
	}
	// The new head may name a segment whose writer has not synced dir yet.
	if err := d.syncDirs(dir, heads); err != nil {
		return err
	}
	if err := d.disk.rename(filepath.Join(heads, markerPrefix+old), filepath.Join(heads, markerPrefix+version)); errors.Is(err, fs.ErrNotExist) {
		// The content stays until the next swap: a network file system that retransmits a
		// successful rename reports this error too.
		return ErrConflict
	} else if err != nil {
		return err
	}
	if err := d.disk.syncDir(heads); err != nil {
		return err
	}
	d.pruneHeads(heads, version)
	return nil
}

// pruneHeads removes content that can no longer become current. It ignores errors,
// because the next swap prunes again.
func (d *dirBackend) pruneHeads(heads, current string) {
	versions, _ := d.suffixes(heads, dataPrefix)
	for _, version := range versions {
		if version != current && generation(version) <= generation(current) {
			_ = d.disk.removeAll(filepath.Join(heads, dataPrefix+version))
		}
	}
}

// suffixes returns the rest of each name in dir that starts with prefix.
func (d *dirBackend) suffixes(dir, prefix string) ([]string, error) {
	var found []string
	for name, err := range d.disk.list(dir) {
		if err != nil {
			return nil, err
		}
		if suffix, ok := strings.CutPrefix(name, prefix); ok {
			found = append(found, suffix)
		}
	}
	return found, nil
}

func (d *dirBackend) syncDirs(dirs ...string) error {
	for _, dir := range dirs {
		if err := d.disk.syncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// syncRootParents makes the path to the root durable. It skips unreadable and
// read-only directories, which this package cannot have created.
func (d *dirBackend) syncRootParents() error {
	for dir := d.root; !d.rootSynced.Load() && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		err := d.disk.syncDir(filepath.Dir(dir))
		if errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported) || errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.EROFS) {
			continue
		}
		if err != nil {
			return err
		}
	}
	d.rootSynced.Store(true)
	return nil
}
