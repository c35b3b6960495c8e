// Package released gives tests the data that each release's own programs wrote.
// The script record describes how.
//
//	n1, n2, n3   data directories of the voters, each with a snapshot and later entries;
//	             n2 lags, and in 68f3dd0 n3 uses the raft-wal log store
//	n4           a nonvoter that received a snapshot
//	*.json       the release's HTTP responses, just before all nodes were killed
//	backup       a backup (not in 68f3dd0)
//	notes/STORE  from 0.2.0, the notes example on files, postgres and s3: its node's
//	             directory, the store's content, and its last response for each tenant;
//	             from 0.6.0 also the names of the rows that PostgreSQL compressed with LZ4
//	reminders    from 0.3.0, the reminders example under tenure host: its source, its data
//	             directory with SQLite databases, their cache and alarms, an older cache,
//	             a copy of its store, its last responses and the digests of its exports
//	apps/go      from 0.4.0, a program on package app, and its data directory with a history, a
//	             restore and pending jobs; its last responses, each tenant's history as the
//	             release listed it, and the digests of exports at some bookmarks
//	apps/sdk     the same for a program on the SDK, and the packed SDK
//	apps/repairs from 0.5.0, another data directory of apps/go, with a kept deletion, a
//	             finished run of restore and an unfinished run of edit
//	apps/lease   from 0.5.0, a program on package embedded, and the data of its three replicas
//	seats/NAME   from 0.6.0, the notes example with voter seats: "first" has three voters and
//	             the spare r4, and "recovered" follows the loss of r1 and r2, of which r1 has
//	             returned; each has the store, and the last status, notes and lease NAME; from
//	             0.7.0, "automatic" continues with --auto-recover, and its challenged-store
//	             is the store after r4 has run alone
//	cart         from 0.8.0, the cart example after it was killed: its node's directory with the
//	             file "owners", its store, and its last response for the cart ann
//	r1, ledgers  the data of a replica of the ledger example
package released

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	_ "embed"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// archives is the directory of the recordings. It is empty in a downloaded module, which
// does not contain them.
var archives = findArchives()

// findArchives searches upwards, because a test runs in the directory of its package.
func findArchives() string {
	dir, _ := os.Getwd()
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		path := filepath.Join(dir, "internal", "released", "testdata", "released")
		if _, err := os.Stat(path); err == nil {
			return path
		}
	}
	return ""
}

// list has a line with the version and the commit of each release, oldest first. The CI scripts
// read it too.
//
//go:embed releases.txt
var list string

// Releases returns the commits of all releases, oldest first.
func Releases() []string { return Since("0.1.0a") }

// Since returns the commits of the given release and of all later ones, oldest first.
func Since(version string) (commits []string) {
	for line := range strings.Lines(list) {
		fields := strings.Fields(line)
		if fields[0] == version || len(commits) > 0 {
			commits = append(commits, fields[1])
		}
	}
	if len(commits) == 0 {
		panic("releases.txt has no release " + version)
	}
	return commits
}

// Commit returns the commit of a release.
func Commit(version string) string { return Since(version)[0] }

// Latest returns the commit of the newest release.
func Latest() string {
	commits := Releases()
	return commits[len(commits)-1]
}

// Extract unpacks a release's data into a temporary directory and returns its path. Patterns
// select entries of that directory, such as "n?" or "apps". The default is all of them.
func Extract(t testing.TB, release string, patterns ...string) string {
	t.Helper()
	if archives == "" {
		t.Skip("the data of the releases is only in the repository")
	}
	entries, err := readers[release]()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for _, e := range entries {
		if len(patterns) > 0 && !slices.ContainsFunc(patterns, e.isBelow) {
			continue
		}
		if err := e.create(dir); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// readers decompress each release's archive at most once.
var readers = make(map[string]func() ([]entry, error))

func init() {
	for _, release := range Releases() {
		readers[release] = sync.OnceValues(func() ([]entry, error) { return read(release) })
	}
}

// An entry is a file or a directory of an archive.
type entry struct {
	*tar.Header
	data []byte // without the preallocated zeros that end a log segment
}

// read includes the archives COMMIT_N.tar.gz, which add to a recording, because an archive never changes.
func read(release string) (entries []entry, err error) {
	additions, _ := fs.Glob(os.DirFS(archives), release+"_*.tar.gz") // The pattern is valid.
	for _, name := range append([]string{release + ".tar.gz"}, additions...) {
		more, err := readArchive(name)
		if err != nil {
			return nil, err
		}
		entries = append(entries, more...)
	}
	return entries, nil
}

func readArchive(name string) (entries []entry, err error) {
	file, err := os.Open(filepath.Join(archives, name))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	plain, err := gzip.NewReader(file)
	if err != nil {
		return nil, err
	}
	var content bytes.Buffer
	for archive := tar.NewReader(plain); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return entries, nil
		}
		content.Reset()
		if err == nil {
			_, err = content.ReadFrom(archive)
		}
		if err != nil {
			return nil, err
		}
		entries = append(entries, entry{header, bytes.Clone(trimZeros(content.Bytes()))})
	}
}

// trimZeros removes the trailing zeros. A log segment has megabytes of them, so it removes whole blocks first.
func trimZeros(b []byte) []byte {
	var zeros [4096]byte
	for bytes.HasSuffix(b, zeros[:]) {
		b = b[:len(b)-len(zeros)]
	}
	return bytes.TrimRight(b, "\x00")
}

func (e entry) isBelow(pattern string) bool {
	first, _, _ := strings.Cut(path.Clean(e.Name), "/")
	matches, _ := path.Match(pattern, first) // a bad pattern selects nothing, which fails the test
	return matches
}

func (e entry) create(dir string) error {
	name := filepath.Join(dir, e.Name)
	if e.Typeflag == tar.TypeDir {
		return os.MkdirAll(name, 0o700)
	}
	if err := os.WriteFile(name, e.data, 0o666); err != nil {
		return err
	}
	return os.Truncate(name, e.Size)
}
