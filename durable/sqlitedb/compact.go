package sqlitedb

import (
	"bytes"
	"io"
	"os"
	"path/filepath"

	"example.com/tenure/durable"
	"example.com/tenure/internal/sqlitehook"
)

func init() { sqlitehook.NewDatabase = newScratch }

// A scratch is the image from which [durable.Store.Compact] writes a snapshot.
type scratch struct {
	image
	dir string
}

func newScratch(start []byte) (sqlitehook.Database, error) {
	if !bytes.HasPrefix(start, []byte(magic)) {
		return nil, nil
	}
	dir, err := os.MkdirTemp("", "tenure-compact-")
	if err != nil {
		return nil, err
	}
	file, err := createFile(filepath.Join(dir, "db"))
	if err != nil {
		_ = os.Remove(dir)
		return nil, err
	}
	_ = os.Remove(file.Name()) // so that a crash leaves no data; Windows does it in Close
	return &scratch{image{file: file}, dir}, nil
}

func (s *scratch) Restore(snapshot io.Reader) error {
	return s.restore(snapshot, new(durable.Position))
}

func (s *scratch) Apply(record []byte) error { return s.apply(record) }

func (s *scratch) Snapshot() io.Reader {
	if len(s.sums) == 0 {
		return nil
	}
	p := &snapshot{table: s.pageTable, read: s.readPage}
	return p.allPages()
}

func (s *scratch) Close() {
	_ = s.file.Close()
	_ = os.RemoveAll(s.dir)
}
