package durable

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"runtime"

	"example.com/tenure/internal/osfile"
)

// A disk is the file system under [Dir]. Tests replace it to simulate power loss.
type disk interface {
	mkdirAll(path string) error
	// create writes a new file and syncs its content, but not its directory.
	create(path string, data []byte) error
	read(path string) ([]byte, error)
	list(path string) iter.Seq2[string, error]
	rename(from, to string) error
	removeAll(path string) error
	syncDir(path string) error
}

type osDisk struct{}

func (osDisk) mkdirAll(path string) error {
	if runtime.GOOS == "windows" {
		return fmt.Errorf("%w: durable.Dir needs POSIX rename semantics; on Windows use PostgreSQL or S3", errors.ErrUnsupported)
	}
	return os.MkdirAll(path, 0o700)
}

func (osDisk) create(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return cmp.Or(err, f.Sync(), f.Close())
}

func (osDisk) read(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, MaxObjectBytes+1)) // a longer file fails its checksum
}

func (osDisk) list(path string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		f, err := os.Open(path)
		if err != nil {
			yield("", err)
			return
		}
		defer f.Close()
		for err == nil {
			var names []string
			names, err = f.Readdirnames(1000)
			for _, name := range names {
				if !yield(name, nil) {
					return
				}
			}
		}
		if err != io.EOF {
			yield("", err)
		}
	}
}

func (osDisk) rename(from, to string) error { return os.Rename(from, to) }
func (osDisk) removeAll(path string) error  { return os.RemoveAll(path) }

func (osDisk) syncDir(path string) error { return osfile.SyncDir(path) }
