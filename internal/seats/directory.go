package seats

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/launch"
	"example.com/tenure/internal/osfile"
)

// A directory is a node's data directory. It has the same layout with seats and with fixed peers, so neither
// mode can mistake the other mode's directory for an empty one.
type directory string

// This package adds these files and subdirectories to a data directory.
const (
	lineageFile      = launch.SeatsFile
	replacementFile  = "replacing"
	discarded        = "discarded"
	recovering       = "recovering"
	supersededPrefix = "superseded-"
	damagedPrefix    = "damaged-"

	lineageFormat = 1
	maxFileBytes  = 1 << 16
)

// nodeFiles are a node's data, in the order in which they are moved. A node refuses a directory that has the
// votes without the rest, or a log without the votes. The lock file and the owners file belong to the process,
// and are not moved.
var nodeFiles = []string{"log", "snapshots", "history", "FORMAT", "votes.db"}

func (d directory) path(names ...string) string {
	return filepath.Join(string(d), filepath.Join(names...))
}

// HasNode reports whether a node has been opened in a data directory.
func HasNode(dir string) bool {
	_, err := os.Lstat(directory(dir).path("votes.db"))
	return err == nil
}

type storedLineage struct {
	Format int `json:"format"`
	httpapi.Lineage
}

// load completes an interrupted replacement, and returns the cluster that the replica last
// knew. If the operator has abandoned that cluster, load returns to the one before.
func (d directory) load(abandoned string) (httpapi.Lineage, error) {
	if err := d.finish(); err != nil {
		return httpapi.Lineage{}, err
	}
	text, err := osfile.ReadFile(d.path(lineageFile), maxFileBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return httpapi.Lineage{}, nil
	}
	var stored storedLineage
	if err == nil && !json.Valid(text) {
		err = fmt.Errorf("it is %w: it is not JSON", osfile.ErrDamaged)
	}
	if err == nil {
		err = json.Unmarshal(text, &stored)
	}
	if err == nil && stored.Format != lineageFormat {
		err = fmt.Errorf("it has format %d, and this release reads format %d", stored.Format, lineageFormat)
	}
	if err != nil {
		return httpapi.Lineage{}, fmt.Errorf("read %s: %w", d.path(lineageFile), err)
	}
	if stored.ClusterID == abandoned && len(stored.Predecessors) > 0 {
		return d.abandon(stored.Lineage)
	}
	return stored.Lineage, nil
}

// abandon sets the data of a recovered cluster aside, and reinstates the data that was superseded last.
func (d directory) abandon(l httpapi.Lineage) (httpapi.Lineage, error) {
	aside := "abandoned-" + l.ClusterID
	// If the subdirectory exists, an interrupted start has already moved the data.
	if _, err := os.Lstat(d.path(aside)); err != nil {
		if err := d.replace(aside, fmt.Sprint(supersededPrefix, d.lastSuperseded())); err != nil {
			return l, err
		}
	}
	l.ClusterID, l.Predecessors = l.Predecessors[0], l.Predecessors[1:]
	return l, d.save(l)
}

func (d directory) save(l httpapi.Lineage) error {
	text, err := json.Marshal(storedLineage{lineageFormat, l})
	if err != nil {
		return err
	}
	return d.write(lineageFile, text)
}

// write replaces a file atomically and durably.
func (d directory) write(name string, content []byte) error {
	f, err := os.OpenFile(d.path(name+".new"), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), d.path(name)); err != nil {
		return err
	}
	return osfile.SyncDir(string(d))
}

func (d directory) lastSuperseded() (last int) {
	entries, _ := os.ReadDir(string(d)) // If the directory is unreadable, the replacement fails too.
	for _, entry := range entries {
		if suffix, ok := strings.CutPrefix(entry.Name(), supersededPrefix); ok {
			n, _ := strconv.Atoi(suffix)
			last = max(last, n)
		}
	}
	return last
}

func (d directory) nextSuperseded() string { return fmt.Sprint(supersededPrefix, d.lastSuperseded()+1) }

// replace moves a closed node's data into the subdirectory aside. If from is not empty, the
// data in that subdirectory takes its place. The directory itself may be a mount point, so
// replace moves single files, and records its intent first.
func (d directory) replace(aside, from string) error {
	if err := d.write(replacementFile, []byte(aside+"\n"+from)); err != nil {
		return err
	}
	return d.finish()
}

// finish does what is left of a replacement.
func (d directory) finish() error {
	intent, err := osfile.ReadFile(d.path(replacementFile), maxFileBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	aside, from, _ := strings.Cut(string(intent), "\n")
	if aside != "" {
		if err := d.move("", aside); err != nil {
			return err
		}
		return d.replace("", from)
	}
	if from != "" {
		if err := d.move(from, ""); err != nil {
			return err
		}
		_ = os.Remove(d.path(from)) // a restore leaves more files, which are removed below
	}
	for _, name := range []string{discarded, recovering, replacementFile} {
		if err := os.RemoveAll(d.path(name)); err != nil {
			return err
		}
	}
	return osfile.SyncDir(string(d))
}

// move moves the node's files that are still in one subdirectory to another.
func (d directory) move(from, to string) error {
	if err := os.MkdirAll(d.path(to), 0o700); err != nil {
		return err
	}
	for _, name := range nodeFiles {
		if err := os.Rename(d.path(from, name), d.path(to, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return errors.Join(osfile.SyncDir(d.path(to)), osfile.SyncDir(string(d)))
}
