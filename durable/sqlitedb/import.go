package sqlitedb

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"example.com/tenure"
)

// The header of a database file, from https://sqlite.org/fileformat2.html.
const (
	fileMagic         = "SQLite format 3\x00"
	fileHeaderBytes   = 100
	journalModeOffset = 18 // two bytes: 1 for a rollback journal, and 2 for a WAL
)

// load replaces the image with a checked copy of a database file, in WAL mode.
func (s *Store) load(m *image, path string) error {
	maxBytes := s.config.MaxImportBytes
	invalid := func(problem, bound string) error {
		return &tenure.InvalidError{Field: "Options.Import", Value: fmt.Sprintf("%q (%s)", path, problem), Bound: bound}
	}
	resolved, err := filepath.EvalSymlinks(path) // SQLite keeps its journals next to the target
	if err != nil {
		return err
	}
	info, err := os.Stat(resolved)
	switch {
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return invalid("not a regular file", "a SQLite database")
	case info.Size() > maxBytes:
		return invalid(fmt.Sprint(info.Size(), " bytes"), fmt.Sprintf("at most %d bytes (Config.MaxImportBytes)", maxBytes))
	}
	const unused = "a database that is not in use; close it with sqlite3, or copy it with VACUUM INTO"
	from, err := s.openImport(resolved, info)
	if err != nil {
		return err
	}
	defer s.closeImport(from)
	const intact = "an intact, unencrypted SQLite database"
	if !hasMagic(from) { // before a large file is copied
		return invalid("it has no SQLite header", intact)
	}
	m.makeRoom(info.Size())
	if err := m.reset(); err != nil {
		return err
	}
	if _, err := io.Copy(m.file, io.LimitReader(from, info.Size())); err != nil {
		return err
	}
	if inUse(from) {
		return invalid("a connection has locked it", unused)
	}
	if after, err := os.Stat(resolved); err != nil || !unchanged(info, after) {
		return invalid("it changed during the import", unused)
	}
	for _, suffix := range []string{"-wal", "-journal"} {
		if hasContent(resolved + suffix) {
			return invalid("its "+suffix+" file is not empty", unused)
		}
	}
	pageSize, pageCount, err := checkFile(m.file, info.Size())
	if err != nil {
		return invalid(err.Error(), intact)
	}
	if _, err := m.file.WriteAt([]byte{2, 2}, journalModeOffset); err != nil {
		return err
	}
	return cmp.Or(m.scan(pageSize, pageCount), m.file.Truncate(m.size()))
}

func hasMagic(file *os.File) bool {
	var magic [len(fileMagic)]byte
	_, err := file.ReadAt(magic[:], 0)
	return err == nil && string(magic[:]) == fileMagic
}

// openImport returns the file that closeImport has kept, or else opens it.
func (s *Store) openImport(path string, info os.FileInfo) (*os.File, error) {
	if kept, ok := s.lockedImports.LoadAndDelete(path); ok {
		file := kept.(*os.File)
		if same, err := file.Stat(); err == nil && os.SameFile(info, same) {
			_, err = file.Seek(0, io.SeekStart)
			return file, err
		}
		_ = file.Close()
	}
	return os.Open(path)
}

// closeImport keeps a file open while it is in use. Closing it would drop the locks of a
// connection in this process, and the next attempt would miss them.
func (s *Store) closeImport(file *os.File) {
	if inUse(file) {
		if _, loaded := s.lockedImports.LoadOrStore(file.Name(), file); !loaded {
			return
		}
	}
	_ = file.Close()
}

// inUse reports whether a connection is writing to a database, or has it open in WAL mode,
// where a writer takes no further lock on this file.
func inUse(db *os.File) bool {
	var journalMode [1]byte
	mode := shared
	if _, err := db.ReadAt(journalMode[:], journalModeOffset); err == nil && journalMode[0] == 2 {
		mode = exclusive
	}
	return lockConflicts(db, mode, reservedLock, 1+sharedLockBytes)
}

// hasContent reports whether a journal may hold a transaction. SQLite marks a rollback
// journal as finished by truncating it or by zeroing its header.
func hasContent(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}
	defer file.Close()
	var first [1]byte
	_, err = file.Read(first[:])
	return err != io.EOF && (err != nil || first[0] != 0)
}
