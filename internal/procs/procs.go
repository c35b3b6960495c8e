// Package procs finds the processes of a replica that jepsen-lite has started, and their sockets. It
// stops them immediately before they write to their store. It works only on Linux.
//
// A pause must fall between a lease check and the write that follows it to reveal a
// missing epoch check. That takes microseconds, so a signal rarely arrives in time.
// [HoldWrites] stops the writing threads there with ptrace, as a debugger would.
package procs

import (
	"errors"
	"time"
)

// An unsupported error says why [HoldWrites] cannot work here. It matches [errors.ErrUnsupported].
type unsupported string

func (e unsupported) Error() string      { return string(e) }
func (unsupported) Is(target error) bool { return target == errors.ErrUnsupported }

// IDs are the IDs of processes that descend from this one. A direct child must be awaited
// with [AwaitExit].
type IDs []int

// A Socket is the inode number of a socket.
type Socket string

// A Target tells [HoldWrites] which of a replica's system calls do not go to its store.
type Target struct {
	Processes IDs
	Ports     []string      // the TCP ports of peers and relays
	Dir       string        // the replica's private directory
	Shared    string        // a directory whose new files are writes, or empty
	Limit     time.Duration // how long to wait for a write

	// Creations makes the creation of a file in Shared a write already, because a seal can be an empty file.
	Creations bool
	// Expected is the number of concurrent writes. After the first, HoldWrites waits a while for that many.
	Expected int

	// IsWrite, if it is set, recognizes some of the messages that are writes. HoldWrites
	// then lets a few other messages pass, which may be reads or requests for a lock.
	IsWrite func(message []byte) bool
	// Attached, if it is set, is called when no write can pass unnoticed. It must not block.
	Attached func()
}
