// Package rehearsal tries a program's migrations on copies of some tenants before its replica
// joins the fleet. A release that would take its tenants down thus never becomes ready.
package rehearsal

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
)

const (
	sampleSize     = 16
	maxTenantBytes = 256 << 20
	roundTimeout   = 15 * time.Second
	listTimeout    = 3 * time.Second
	retryInterval  = 15 * time.Second

	// enoughTenants end a round early if they need no migration and no other has failed.
	enoughTenants = 4
)

// A refusal is only text, because it comes from any SQLite driver in any language.
var (
	localFailure  = regexp.MustCompile(`disk is full|disk I/O error|out of memory`)
	scriptFailure = regexp.MustCompile(`^migration \d+: `)
)

// A Rehearsal belongs to one start of a replica.
type Rehearsal struct {
	Fleet   string
	Cluster keyspace.Lister
	Store   *durable.Store
	Dir     string // for the copies
	Log     hclog.Logger
	// Release identifies the migrations and their options, or is empty. A release that has passed
	// in Dir is not tried again, so that broken tenants cannot prevent a restart or a rollback.
	Release string
	// Migrate migrates a database file and closes it. A refusal says why a tenant with that file
	// would not open. After an error, that is unknown.
	Migrate func(ctx context.Context, path string) (refusal, err error)
}

// Await returns once the migrations suit the tenants. It waits instead of failing, so that the
// replica's node keeps voting, and an operator can repair the tenants.
func (r Rehearsal) Await(ctx context.Context) error {
	passed := r.marker("passed", r.Release)
	if _, err := os.Stat(passed); err == nil && r.Release != "" {
		return r.removeCopies()
	}
	names := r.sample(ctx)
	known := make(results)
	for {
		r.round(ctx, names, known)
		refusal := known.refusal()
		if ctx.Err() != nil {
			return cmp.Or(refusal, context.Cause(ctx))
		}
		if refusal == nil {
			_ = touch(passed) // otherwise the next start tries the release again
			return r.removeCopies()
		}
		rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] }) // a round may not reach all of them
		r.Log.Error("not ready: the migrations would keep tenants from opening", "error", refusal)
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
			return refusal
		}
	}
}

func (r Rehearsal) marker(dir, name string) string {
	return filepath.Join(r.Dir, dir, fmt.Sprintf("%.16x", sha256.Sum256([]byte(name))))
}

func touch(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return os.WriteFile(path, nil, 0o600)
}

// removeCopies removes what attempts that did not finish have left.
func (r Rehearsal) removeCopies() error { return os.RemoveAll(filepath.Join(r.Dir, "attempts")) }

// sample prefers the tenants that are awake, because they have completed the most migrations.
func (r Rehearsal) sample(ctx context.Context) (names []string) {
	listing, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	prefix := keys.Fleet(r.Fleet).Prefix(keys.Tenant)
	page, _ := r.Cluster.List(listing, tenure.Listing{Prefix: prefix, Limit: tenure.MaxListing}) // the store has names too
	for _, i := range rand.Perm(len(page.Views)) {
		names = append(names, strings.TrimPrefix(page.Views[i].Record.Key, prefix))
	}
	if len(names) >= sampleSize {
		return names[:sampleSize]
	}
	listing, cancel = context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	for name, err := range r.Store.Keys(listing) {
		if err != nil {
			r.Log.Warn("cannot list all tenants to try the migrations", "error", err)
		} else if !slices.Contains(names, name) {
			names = append(names, name)
		}
		if len(names) == sampleSize {
			break
		}
	}
	return names
}

// round keeps the earlier result of a tenant that it cannot try, so that an outage of the store
// does not admit a release that was refused.
func (r Rehearsal) round(ctx context.Context, names []string, known results) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	for _, name := range names {
		if ctx.Err() != nil || known.suffice() {
			return
		}
		switch result, err := r.try(ctx, name); {
		case errors.Is(err, durable.ErrNotFound):
			delete(known, name)
		case err != nil:
			r.Log.Warn("cannot try the migrations on a tenant", "tenant", name, "error", err)
		default:
			known[name] = result
		}
	}
}

func (r Rehearsal) try(ctx context.Context, name string) (result, error) {
	// One tenant whose migration kills the process must not do so at every start.
	marker := r.marker("attempts", name)
	if _, err := os.Stat(marker); err == nil {
		return result{}, errors.New("the previous attempt did not finish")
	}
	dir := filepath.Join(r.Dir, "attempts", "copy")
	defer os.RemoveAll(dir)
	path, err := r.download(ctx, name, dir)
	if err != nil {
		return result{}, err
	}
	if err := touch(marker); err != nil {
		return result{}, err
	}
	completed := userVersion(path)
	refusal, err := r.Migrate(ctx, path)
	if err != nil {
		return result{}, err
	}
	switch {
	case refusal == nil && userVersion(path) == completed:
		completed = upToDate
	case refusal == nil:
	case localFailure.MatchString(refusal.Error()):
		return result{}, errors.Join(refusal, os.Remove(marker))
	case scriptFailure.MatchString(refusal.Error()):
		completed = 0 // every tenant that passes has run that script too
	}
	return result{completed, refusal}, os.Remove(marker)
}

// download replaces dir with one that has only the tenant's database.
func (r Rehearsal) download(ctx context.Context, name, dir string) (path string, err error) {
	info, err := r.Store.Stat(ctx, name)
	if err != nil {
		return "", err
	}
	if info.Bytes > maxTenantBytes {
		return "", fmt.Errorf("it has %d bytes, and the limit is %d", info.Bytes, maxTenantBytes)
	}
	if err := os.RemoveAll(dir); err != nil {
		return "", err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	path, err = filepath.Abs(filepath.Join(dir, "tenant.db"))
	if err != nil {
		return "", err
	}
	return path, sqlitedb.Export(ctx, r.Store, name, path)
}

// userVersion returns the number of completed migrations from a database's header, or 0 if that
// is unreadable.
func userVersion(path string) int32 {
	const offset = 60
	file, err := os.Open(path)
	if err != nil {
		return 0
	}
	defer file.Close()
	var field [4]byte
	_, _ = file.ReadAt(field[:], offset)
	return int32(binary.BigEndian.Uint32(field[:]))
}
