package sqlitedb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"

	"example.com/tenure/durable"
	"example.com/tenure/internal/sqlitehook"
)

const pageSizeOffset = 16 // two bytes, in which 1 means 65,536

func init() { sqlitehook.CheckImport = checkImport }

// checkImport fails as [Options.Import] would for a file, which it copies to scratch.
func checkImport(ctx context.Context, path string, scratch *os.File) error {
	s := &Store{config: Config{MaxImportBytes: math.MaxInt64}, life: ctx}
	return s.load(&image{file: scratch}, path)
}

// An ExportPosition says which state an exported file has. Store all of it, for example as JSON.
type ExportPosition struct {
	Log      durable.Position // the end of the log
	Snapshot durable.Position // the end of the snapshot before that
}

var errNoResume = errors.New("the log does not continue from there")

// ExportChanges is [Export], but reads from the store only what an earlier export lacks. base
// is the file of that export, which must be unmodified, and since is the position that the
// call returned. For the first export, both are zero.
//
// It writes the database to an empty file, and does not sync it. If the database has not
// changed, the file stays empty. After an error, discard the file.
func ExportChanges(ctx context.Context, logs *durable.Store, key string, to *os.File, base string, since ExportPosition) (ExportPosition, error) {
	u := &update{image: image{file: to}, path: base, end: since}
	defer u.dropStaged()
	err := errNoResume
	if since.Log != (durable.Position{}) {
		err = u.replay(ctx, logs, key, since.Log, false)
	}
	// After a later owner's checkpoint, only a digest can show that the file was in the log.
	if errors.Is(err, errNoResume) && since.Snapshot != (durable.Position{}) {
		err = u.replay(ctx, logs, key, since.Snapshot, true)
	}
	if errors.Is(err, errNoResume) {
		err = u.replay(ctx, logs, key, durable.Position{}, false)
	}
	switch {
	case err != nil || u.pending:
	case len(u.sums) == 0:
		err = ErrNotDatabase
	default:
		_, err = to.WriteAt([]byte{1, 1}, journalModeOffset) // as in Export
	}
	if u.staging { // the position includes the start of a transaction that the file lacks
		u.end.Log = durable.Position{}
	}
	return u.end, opError("export", key, err)
}

// An update is an image that loads an earlier export when the first change arrives.
type update struct {
	image
	path    string // of the earlier export
	pending bool   // it is not loaded, and the image is untouched
	end     ExportPosition
}

// replay fails with errNoResume only while the image is untouched. If unproven is set, the
// earlier export is ahead of from, and counts only if a later layer's digest matches.
func (u *update) replay(ctx context.Context, logs *durable.Store, key string, from durable.Position, unproven bool) (err error) {
	u.position, u.pending = from, from != durable.Position{}
	options := u.replayOptions()
	lazy := options
	lazy.Progress = func(p durable.Position) {
		options.Progress(p)
		if p.Upload == 0 && p.Segment == 0 {
			u.end.Snapshot = p
		}
	}
	lazy.Reset = func() error {
		if u.pending {
			return errNoResume
		}
		unproven = false
		return options.Reset()
	}
	lazy.Restore = func(snapshot io.Reader) error {
		if err := u.load(); err != nil {
			return err
		}
		err := options.Restore(snapshot)
		if err == nil && unproven && u.base.sums == nil {
			return damagedError("a layer without a digest") // Replay then starts again
		}
		return err
	}
	lazy.Apply = func(seq uint64, record []byte) error {
		if u.pending && unproven {
			return errNoResume
		} else if err := u.load(); err != nil {
			return err
		}
		return options.Apply(seq, record)
	}
	if u.end.Log, err = logs.Replay(ctx, key, lazy); err == nil && u.pending && unproven {
		return errNoResume
	}
	return err
}

func (u *update) load() error {
	if !u.pending {
		return nil
	}
	u.pending = false
	from, err := os.Open(u.path)
	if err != nil {
		return err
	}
	defer from.Close()
	size, err := io.Copy(u.file, from)
	if err != nil {
		return err
	}
	var field [2]byte
	if _, err := u.file.ReadAt(field[:], pageSizeOffset); err != nil {
		return err
	}
	pageSize := int(field[0])<<8 | int(field[1])<<16
	if !validPageSize(pageSize) {
		return fmt.Errorf("%s is not an exported database", u.path)
	}
	if _, err := u.file.WriteAt([]byte{2, 2}, journalModeOffset); err != nil { // as the digests expect
		return err
	}
	return u.scan(pageSize, int(size/int64(pageSize)))
}
