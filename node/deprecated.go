package node

import (
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/client"
)

// MinDiskTimeout is the lowest nonzero value of Config.DiskTimeout.
const MinDiskTimeout = time.Second

// DefaultDiskTimeout is the former default of Config.DiskTimeout.
//
// Deprecated: By default a node waits for its disk without a limit.
const DefaultDiskTimeout = 30 * time.Second

// WatchOptions select what a watch reports.
//
// Deprecated: Use [tenure.WatchOptions].
type WatchOptions = tenure.WatchOptions

// Ownership is a node's local view of a key.
//
// Deprecated: Use [tenure.Ownership].
type Ownership = tenure.Ownership

// Client is a [tenure.Store] for a process that embeds no node.
//
// Deprecated: Use [client.Client].
type Client = client.Client

// ClientConfig describes a [Client].
//
// Deprecated: Use [client.Config].
type ClientConfig struct {
	Addrs   []string
	Network Network
	Clock   tenure.Clock
	Logger  hclog.Logger // ignored
}

// Dial returns a client that connects on first use.
//
// Deprecated: Use [client.Dial], which does not link Raft.
func Dial(cfg ClientConfig) (*Client, error) {
	return client.Dial(client.Config{Addrs: cfg.Addrs, Network: cfg.Network, Clock: cfg.Clock})
}

// BoltStorage returns the storage in dir.
//
// Deprecated: Use [DiskStorage], which is the same.
func BoltStorage(dir string) Storage { return DiskStorage(dir) }
