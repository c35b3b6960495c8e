// Package owners records the lease owners of this process for the two processes that can
// prove its exit: its parent (package lastwill), and the next process that opens the same
// data directory.
//
// It does nothing until package lastwill calls [Enable], because releasing an exited
// process's leases is safe only if the data store is fenced.
package owners

import (
	"encoding/json"
	"io"
	"maps"
	"slices"
	"sync"
	"time"
)

// NodeVariable is set in the environment of a child that only runs its parent's node.
// Such a process has none of the program's gates, so its exit proves nothing, and
// package lastwill must not call [Enable] in it.
const NodeVariable = "TENURE_NODE_CHILD"

// A Message reports a change to the parent. It has Begins, Ends, or both Cluster and Addrs.
type Message struct {
	Begins  string   `json:"begins,omitempty"`  // an owner that is about to acquire
	Ends    string   `json:"ends,omitempty"`    // an owner that has released everything
	Cluster int      `json:"cluster,omitempty"` // the number of a registered cluster, starting at 1
	Addrs   []string `json:"addrs,omitempty"`   // the known addresses of that cluster's nodes
}

// process is global, because all owners of a process exit together.
var process struct {
	mu       sync.Mutex
	enabled  bool
	parent   *json.Encoder
	owners   map[string]bool
	clusters []func() []string
	told     [][]string // each cluster's addresses, as last sent
	folders  []*Folder
}

// addrsInterval is how often changed addresses are sent to the parent.
const addrsInterval = time.Second

// Enable starts recording owners and reporting them to the parent.
func Enable(parent io.Writer) {
	process.mu.Lock()
	defer process.mu.Unlock()
	process.enabled = true
	process.parent = json.NewEncoder(parent)
	process.owners = map[string]bool{}
	go func() { // it runs until the process exits
		for {
			time.Sleep(addrsInterval)
			process.mu.Lock()
			tellAddrs()
			process.mu.Unlock()
		}
	}()
}

// Begin records an owner, and must be called before the owner's first acquire. After an
// error, the parent or a directory lacks the owner, so its leases may have to expire.
func Begin(owner string) error {
	process.mu.Lock()
	defer process.mu.Unlock()
	if !process.enabled {
		return nil
	}
	process.owners[owner] = true
	tellAddrs()
	err := process.parent.Encode(Message{Begins: owner})
	for _, f := range process.folders {
		if saving := f.save(); saving != nil {
			err = saving
		}
	}
	return err
}

// End removes an owner that has released all of its leases and will acquire no more.
func End(owner string) {
	process.mu.Lock()
	defer process.mu.Unlock()
	if !process.enabled {
		return
	}
	delete(process.owners, owner)
	_ = process.parent.Encode(Message{Ends: owner}) // a stale owner costs only a listing
	for _, f := range process.folders {
		_ = f.save() // the same applies here
	}
}

// Cluster registers a cluster. addrs returns the current addresses of its nodes.
func Cluster(addrs func() []string) {
	process.mu.Lock()
	defer process.mu.Unlock()
	if !process.enabled {
		return
	}
	process.clusters, process.told = append(process.clusters, addrs), append(process.told, nil)
	tellAddrs()
}

// tellAddrs sends changed addresses to the parent. The caller holds the lock.
func tellAddrs() {
	for i, addrs := range process.clusters {
		now := slices.Sorted(slices.Values(addrs()))
		if len(now) > 0 && !slices.Equal(now, process.told[i]) {
			if process.parent.Encode(Message{Cluster: i + 1, Addrs: now}) == nil {
				process.told[i] = now
			}
		}
	}
}

// living returns the owners of this process. The caller has the lock.
func living() []string { return slices.Sorted(maps.Keys(process.owners)) }

// Living returns the owners of this process that may hold leases. It needs [Enable].
func Living() []string {
	process.mu.Lock()
	defer process.mu.Unlock()
	return living()
}
