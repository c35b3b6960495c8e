package storage

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/osfile"
)

// A Storage keeps the state of one node across its closing and opening again.
type Storage interface {
	// Open gives the stores to their only user. It fails if they are in use,
	// and if what they hold can't be read: it never starts afresh over data.
	Open() (Stores, error)
}

// Stores are what a Storage gives: the log, the stable store and the snapshots
// of one node. They keep the contracts that Raft expects of them: GetLog
// returns raft.ErrLogNotFound itself, and an absent stable value is an error
// with the text "not found" or no value. The log may rely on having no holes.
type Stores struct {
	Log       raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore

	// Name is what errors call the stores, such as the path of their folder.
	Name string
	// Close ends the use of the stores. It is called once, when no call into
	// them runs any more.
	Close func() error
}

var (
	// ErrClosed is returned by a store whose guard was closed.
	ErrClosed = errors.New("the storage is closed")
	// ErrEnded is what [Go] reports of a function that a failed store ended.
	ErrEnded = errors.New("ended by a failed store")

	// errNotFound has the text by which Raft knows an absent stable value.
	errNotFound = errors.New("not found")
)

// What can be done about a failure, as messages say it.
const (
	adviseDisk    = "repair the disk and restart the node; no acknowledged data is lost"
	adviseJoin    = "if a majority of the voters is healthy, empty this data directory and restart the node with the same flags; otherwise keep it and recover from another node or a backup"
	adviseUpgrade = "keep the data directory and run the release that wrote it, or a newer one"
)

// A FailedError says why the stores of a node stopped for good.
type FailedError struct {
	Name   string // of the stores
	Op     string // what was tried
	Err    error  // the cause
	Advice string // what to do, "" if the cause says it
	Stack  []byte // of the panic that was the cause, if one was
}

// Error names the stores, what was tried, the cause, and what to do.
func (e *FailedError) Error() string {
	msg := fmt.Sprintf("%s: %s: %v: the node has stopped", e.Name, e.Op, e.Err)
	if e.Advice != "" {
		msg += ": " + e.Advice
	}
	return msg
}

// Unwrap returns the cause.
func (e *FailedError) Unwrap() error { return e.Err }

// A DamageError says which part of a node's data is not what was written.
type DamageError struct {
	Name string // the file, or the stores
	What string // what is wrong with it
}

// Error names the file, what is wrong with it, and what to do.
func (e *DamageError) Error() string {
	return fmt.Sprintf("%s is damaged: %s: %s", e.Name, e.What, adviseJoin)
}

// Is matches [osfile.ErrDamaged].
func (e *DamageError) Is(target error) bool { return target == osfile.ErrDamaged }

// A RejectedError says why entries were not stored although nothing is wrong
// with this node: they were damaged before they came here.
type RejectedError struct {
	Index uint64 // of the offending entry, 0 if it has none
	Err   error
}

// Error names the entry.
func (e *RejectedError) Error() string {
	return fmt.Sprintf("entry %d was refused before it was stored: %v", e.Index, e.Err)
}

// Unwrap returns what is wrong with the entry.
func (e *RejectedError) Unwrap() error { return e.Err }

// isAbsent tells by Raft's own convention whether err says that a stable value
// is not there.
func isAbsent(err error) bool {
	return err != nil && err.Error() == errNotFound.Error()
}
