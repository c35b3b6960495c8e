package cli

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"unicode/utf8"

	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/osfile"
)

// An exportedRecord is a line of records.jsonl.
type exportedRecord struct {
	Seq    uint64  `json:"seq"`
	Text   *string `json:"text,omitempty"`   // if the record is UTF-8
	Base64 []byte  `json:"base64,omitempty"` // otherwise
}

// An exported describes the result of an export.
type exported struct {
	Key    string `json:"key"`
	Path   string `json:"path"`
	Format string `json:"format"`

	At durable.Point `json:"at,omitzero"`
}

func (d *dataCall) export(ctx context.Context) error {
	if d.args[1] == "-" {
		return d.usage("export cannot write to standard output; give the PATH of a new file or directory")
	}
	path, err := input.Path("PATH", d.args[1])
	if err != nil {
		return err
	}
	result := exported{Key: d.args[0], Path: filepath.Clean(path), Format: "sqlite"}
	if _, err := os.Lstat(result.Path); !errors.Is(err, fs.ErrNotExist) {
		return cmp.Or(err, fmt.Errorf("%s exists; choose a new path", result.Path))
	}
	store, _, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	p, stop := d.startProgress("exported")
	defer stop()
	state := ""
	if !d.given("at") {
		err = sqlitedb.Export(ctx, store, result.Key, result.Path)
	} else if result.At, err = store.PointAt(ctx, result.Key, d.at); err == nil {
		state, err = " at "+describePoint(result.At), sqlitedb.ExportAt(ctx, store, result.Key, result.Path, result.At)
	}
	if err == nil {
		markOrigin(result.Path)
	} else if errors.Is(err, sqlitedb.ErrNotDatabase) {
		result.Format, err = "records", exportRecords(ctx, store, result.Key, result.Path, result.At, p)
	}
	stop()
	if err != nil {
		return d.explainDeleted(ctx, store, result.Key, err)
	}
	return d.did(result, "exported %s%s to %s (%s)", nameCell(result.Key), state, result.Path, result.Format)
}

// exportRecords creates a directory with records.jsonl and, if the key has one, its
// snapshot. The directory appears only when it is complete.
func exportRecords(ctx context.Context, store *durable.Store, key, path string, at durable.Point, p *progress) error {
	temp, err := os.MkdirTemp(filepath.Dir(path), ".export-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(temp)
	err = createSynced(filepath.Join(temp, "records.jsonl"), func(w io.Writer) (err error) {
		lines := json.NewEncoder(io.MultiWriter(w, p))
		lines.SetEscapeHTML(false)
		options := durable.Options{
			Restore: func(snapshot io.Reader) error {
				return createSynced(filepath.Join(temp, "snapshot"), func(w io.Writer) error {
					_, err := io.Copy(io.MultiWriter(w, p), snapshot)
					return err
				})
			},
			Apply: func(seq uint64, record []byte) error {
				if text := string(record); utf8.Valid(record) {
					return lines.Encode(exportedRecord{Seq: seq, Text: &text})
				}
				return lines.Encode(exportedRecord{Seq: seq, Base64: record})
			},
		}
		if at.Bookmark == "" {
			_, err = store.Export(ctx, key, options)
		} else {
			_, err = store.ExportAt(ctx, key, at, options)
		}
		return err
	})
	if err == nil {
		err = osfile.SyncDir(temp)
	}
	if err == nil {
		err = os.Rename(temp, path)
	}
	if err != nil {
		return err
	}
	return osfile.SyncDir(filepath.Dir(path))
}

func createSynced(path string, write func(io.Writer) error) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	w := bufio.NewWriter(f)
	return cmp.Or(write(w), w.Flush(), f.Sync(), f.Close())
}
