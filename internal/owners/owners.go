// Package owners knows the lease owners of this process, and writes them down
// for whoever outlives it and can prove that it is dead: the process's parent
// (package lastwill) and the next process that opens the same data folder.
//
// It does nothing until [Enable] is called, which package lastwill does: to
// release what a dead process held is right only where the store that the
// leases guard keeps the rule of the durable layer.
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

// A Message tells the parent something new. One field is set, or Cluster and
// Addrs.
type Message struct {
	Begins  string   `json:"begins,omitempty"`  // an owner that is about to acquire
	Ends    string   `json:"ends,omitempty"`    // an owner that has released everything
	Cluster int      `json:"cluster,omitempty"` // a cluster that the owners may have leases of, from 1 on
	Addrs   []string `json:"addrs,omitempty"`   // of its nodes, as far as they are known now
}

// process is what this process has. There is one, since a process dies as a
// whole.
var process struct {
	mu       sync.Mutex
	enabled  bool
	parent   *json.Encoder
	owners   map[string]bool
	clusters []func() []string
	told     [][]string // of each cluster
	folders  []*Folder
}

// addrsInterval is how often the parent is told new addresses.
const addrsInterval = time.Second

// Enable begins to write owners down, and to tell them to the parent.
func Enable(parent io.Writer) {
	process.mu.Lock()
	defer process.mu.Unlock()
	process.enabled = true
	process.parent = json.NewEncoder(parent)
	process.owners = map[string]bool{}
	go func() { // as long as the process
		for {
			time.Sleep(addrsInterval)
			process.mu.Lock()
			tellAddrs()
			process.mu.Unlock()
		}
	}()
}

// Begin is called before an owner asks for its first lease. When it returns, the
// owner is known to who outlives this process. The error says that one of them
// does not know it: its leases may have to run out.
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

// End is called when an owner has released all that it had, and will ask for
// nothing more.
func End(owner string) {
	process.mu.Lock()
	defer process.mu.Unlock()
	if !process.enabled {
		return
	}
	delete(process.owners, owner)
	_ = process.parent.Encode(Message{Ends: owner}) // to release nothing costs only time
	for _, f := range process.folders {
		_ = f.save() // so here
	}
}

// Cluster makes a cluster known, by what returns the present addresses of its
// nodes.
func Cluster(addrs func() []string) {
	process.mu.Lock()
	defer process.mu.Unlock()
	if !process.enabled {
		return
	}
	process.clusters, process.told = append(process.clusters, addrs), append(process.told, nil)
	tellAddrs()
}

// tellAddrs tells the parent of addresses that have changed. The caller has the
// lock.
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
