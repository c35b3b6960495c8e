package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/holder"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/sqlitehook"
)

// A workDir is a temporary directory for the copies of a tenant's database.
type workDir string

func newWorkDir() (workDir, error) {
	dir, err := os.MkdirTemp("", "tenure-data-")
	return workDir(dir), err
}

func (w workDir) path(name string) string { return filepath.Join(string(w), name) }

func (w workDir) remove() { _ = os.RemoveAll(string(w)) }

// checkedFile is the copy that check makes, which no other program can change.
const checkedFile = "checked"

// check fails with a [*tenure.InvalidError] if a file cannot be imported.
func (w workDir) check(ctx context.Context, path string) error {
	checked, err := os.Create(w.path(checkedFile))
	if err != nil {
		return err
	}
	return cmp.Or(sqlitehook.CheckImport(ctx, path, checked), checked.Close())
}

// stage stores the checked file in a temporary store, from which the tenant can be restored.
func (w workDir) stage(ctx context.Context, key string, lease *holder.Lease) (*durable.Store, error) {
	staged := durable.New(durable.Dir(w.path("store")))
	databases, err := sqlitedb.New(staged, sqlitedb.Config{Dir: w.path("local"), CacheBytes: -1, MaxImportBytes: math.MaxInt64})
	if err != nil {
		return nil, err
	}
	defer databases.Close()
	db, err := databases.Open(ctx, key, lease, sqlitedb.Options{Import: w.path(checkedFile)})
	if err != nil {
		return nil, err
	}
	return staged, db.Close()
}

// export writes a tenant's database to a file, and reads from the store only what an earlier
// export lacks. It returns that export if nothing has changed.
func (w workDir) export(ctx context.Context, store *durable.Store, key string, earlier exportedFile) (exportedFile, error) {
	file, err := os.CreateTemp(string(w), "current-")
	if err != nil {
		return exportedFile{}, err
	}
	defer file.Close()
	position, err := sqlitedb.ExportChanges(ctx, store, key, file, earlier.path, earlier.position)
	if err != nil {
		return exportedFile{}, err
	}
	if info, err := file.Stat(); err != nil || info.Size() == 0 {
		return earlier, err
	}
	_ = os.Remove(earlier.path) // only to free its space
	return exportedFile{file.Name(), position}, nil
}

// An exportedFile has no path if the tenant has no readable database.
type exportedFile struct {
	path     string
	position sqlitedb.ExportPosition
}

func (d *dataCall) importFile(ctx context.Context) error {
	key := d.args[0]
	path, err := input.Path("FILE", d.args[1])
	if err != nil {
		return err
	}
	store, id, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	work, err := newWorkDir()
	if err != nil {
		return err
	}
	defer work.remove()
	// Every check comes before the owner loses the tenant.
	var refused *tenure.InvalidError
	if err := work.check(ctx, path); errors.As(err, &refused) {
		return d.refuse("FILE", invalid("file", refused.Value, refused.Bound))
	} else if err != nil {
		return err
	}
	did := fmt.Sprintf("imported %s into %s", path, nameCell(key))
	current, err := work.export(ctx, store, key, exportedFile{})
	switch {
	case errors.Is(err, durable.ErrNotFound):
		did = fmt.Sprintf("created %s from %s", nameCell(key), path)
	case errors.Is(err, sqlitedb.ErrNotDatabase):
		if info, _ := store.Stat(ctx, key); info.Seq > 0 {
			return fmt.Errorf("%s has records that are not a SQLite database, so its service could not read the import", nameCell(key))
		}
	case err != nil && !errors.Is(err, durable.ErrDamaged):
		return err
	}
	var warnings []string
	defer func() { // after the status line has gone
		for _, warning := range warnings {
			d.warn(warning)
		}
	}()
	return d.replace(ctx, store, id, key, func(lease *holder.Lease) (info durable.KeyInfo, _ string, err error) {
		staged, err := work.stage(ctx, key, lease)
		if err != nil {
			return info, did, err
		}
		sealed, err := store.Seal(ctx, key, lease)
		if errors.Is(err, durable.ErrNotFound) || errors.Is(err, durable.ErrForgotten) || errors.Is(err, durable.ErrDamaged) {
			info, err = store.Restore(ctx, key, lease, staged, 0)
			return info, did, err
		} else if err != nil {
			return info, did, err
		}
		defer d.closeSealed(ctx, sealed)
		// Only after the seal does the export have every write that the import discards.
		current, err = work.export(ctx, store, key, current)
		if err != nil && !errors.Is(err, sqlitedb.ErrNotDatabase) && !errors.Is(err, durable.ErrDamaged) {
			return info, did, err
		}
		var losses []string
		if current.path != "" {
			losses = slices.Concat(discardWarning(key, path, current.path), migrationWarning(key, current.path, work.path(checkedFile)))
			if warnings, err = saveUnlessRetained(id, work, current.path); err != nil {
				return info, did, err
			}
		}
		if info, err = sealed.Restore(ctx, staged); err == nil {
			warnings = append(warnings, losses...)
		}
		return info, did, err
	})
}

// saveUnlessRetained keeps a tenant's former database outside the work directory if the store
// has no history. It returns the warning that says where.
func saveUnlessRetained(id durable.Identity, work workDir, former string) ([]string, error) {
	if id.Retention > 0 {
		return nil, nil
	}
	saved := string(work) + ".db"
	if err := os.Rename(former, saved); err != nil {
		return nil, err
	}
	return []string{fmt.Sprintf("the store keeps no history, so the former database is saved as %s; delete it when you no longer need it", saved)}, nil
}

// discardWarning returns a warning unless the tenant is as it was when the file was exported.
func discardWarning(key, file, current string) []string {
	const advice = "'tenure data edit' changes a database without losing writes"
	origin := readOrigin(file)
	if origin == "" {
		return []string{fmt.Sprintf("the import has discarded any writes to %s that %s lacks; %s", nameCell(key), file, advice)}
	}
	if sum, err := hashFile(current); err == nil && sum == origin {
		return nil
	}
	return []string{fmt.Sprintf("%s has changed since %s was exported, and the import has discarded those writes; %s", nameCell(key), file, advice)}
}

// migrationWarning returns a warning if two databases have run different numbers of migrations.
func migrationWarning(key, former, next string) []string {
	before, beforeErr := sqlitehook.Inspect(former, time.Time{})
	after, afterErr := sqlitehook.Inspect(next, time.Time{})
	if beforeErr != nil || afterErr != nil || before.Migrations == after.Migrations { // a damaged database may be the reason for the import
		return nil
	}
	effect := fmt.Sprintf("the service will run the migrations after number %d again", after.Migrations)
	if after.Migrations > before.Migrations {
		effect = fmt.Sprintf("the service will skip the migrations up to number %d", after.Migrations)
	}
	return []string{fmt.Sprintf("the migration count of %s has changed from %d to %d, so %s; PRAGMA user_version and _tenure_migrations hold the count",
		nameCell(key), before.Migrations, after.Migrations, effect)}
}
