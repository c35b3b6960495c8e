// Package rehearsal tries a program's migrations on copies of some tenants before its replica
// joins the fleet. A release that would take its tenants down thus never becomes ready.
package rehearsal

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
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

// A Rehearsal belongs to one start of a replica.
type Rehearsal struct {
	Fleet   string
	Cluster keyspace.Lister
	Store   *durable.Store
	Dir     string // for the copies
	Log     hclog.Logger
	// Migrate migrates a database file and closes it. A refusal says why a tenant with that file
	// would not open. After an error, that is unknown.
	Migrate func(ctx context.Context, path string) (refusal, err error)
}

// Await returns once the migrations suit the tenants. It waits instead of failing, so that the
// replica's node keeps voting, and an operator can repair the tenants.
func (r Rehearsal) Await(ctx context.Context) error {
	names := r.sample(ctx)
	known := make(results)
	for {
		r.round(ctx, names, known)
		refusal := known.refusal()
		if refusal == nil {
			return context.Cause(ctx)
		}
		r.Log.Error("not ready: the migrations would keep tenants from opening", "error", refusal)
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
			return refusal
		}
	}
}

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
	marker := filepath.Join(r.Dir, fmt.Sprintf("unfinished-%.16x", sha256.Sum256([]byte(name))))
	if err := os.Remove(marker); err == nil {
		return result{}, errors.New("the previous attempt did not finish")
	}
	dir := filepath.Join(r.Dir, "copy")
	defer os.RemoveAll(dir)
	path, err := r.download(ctx, name, dir)
	if err != nil {
		return result{}, err
	}
	if err := os.WriteFile(marker, nil, 0o600); err != nil {
		return result{}, err
	}
	completed := userVersion(path)
	refusal, err := r.Migrate(ctx, path)
	if err != nil {
		return result{}, err
	}
	if refusal == nil && userVersion(path) == completed {
		completed = upToDate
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
