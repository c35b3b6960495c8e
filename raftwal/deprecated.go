// Package raftwal provided a log store on hashicorp/raft-wal.
//
// Deprecated: Use [node.DiskStorage], which also syncs once per write and migrates the
// directories that this package wrote.
package raftwal

import (
	"example.com/tenure/internal/osfile"
	"example.com/tenure/node"
)

// ErrDamaged matches the error for stored data that fails its checks.
var ErrDamaged = osfile.ErrDamaged

// Storage returns [node.DiskStorage] for dir.
func Storage(dir string) node.Storage { return node.DiskStorage(dir) }
