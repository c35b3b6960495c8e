package node

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/bootstrap"
)

// An identity is what a data folder is: a node's, made once, and from the
// bootstrap or the join on a member's of one cluster. It is kept in the stable
// store, next to Raft's vote.
//
// Invariant: a node takes part in Raft only once the identity on its disk holds
// the cluster id. A wiped folder under a known id therefore neither votes nor
// acknowledges what an earlier life of the node promised.
type identity struct {
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"`
	ClusterID   string `json:"cluster_id,omitempty"`
	// Predecessors are the clusters whose backups this one was restored from, the
	// newest first.
	Predecessors []string `json:"predecessors,omitempty"`
	LargestTTL   int64    `json:"largest_ttl_ms,omitempty"`
	// Promise is what the node promised and knows of bootstraps. If its cluster
	// stands, it is the node's.
	Promise bootstrap.Promise `json:"bootstrap,omitzero"`
	// Admitted says that a join was answered: the node is a member as it asked
	// for. Until then it asks again at every start, and never after.
	Admitted bool `json:"admitted,omitempty"`
	Removed  bool `json:"removed,omitempty"` // from the cluster, for good
	// SupersededBy is the restored cluster that replaced this node's cluster.
	SupersededBy string `json:"superseded_by,omitempty"`
	// Doors are addresses of members of a cluster that counts on this node: it let it in, or
	// had it before its folder was emptied. The node bootstraps no other one.
	Doors []string `json:"doors,omitempty"`
	// Addr is the address that the node advertised when the cluster last heard
	// of it.
	Addr string `json:"addr,omitempty"`
}

func (i identity) serverID() raft.ServerID { return serverID(i.ID, i.Incarnation) }

func (i identity) largestTTL() time.Duration { return time.Duration(i.LargestTTL) * time.Millisecond }

// serverID names a node to Raft by its id and incarnation, so that a node that
// lost its data is another server.
func serverID(id, incarnation string) raft.ServerID {
	return raft.ServerID(id + "/" + incarnation)
}

// splitServerID is the inverse of serverID.
func splitServerID(server raft.ServerID) (id, incarnation string) {
	id, incarnation, _ = strings.Cut(string(server), "/")
	return id, incarnation
}

// newToken returns 128 random bits in hex, for an incarnation or a cluster id.
func newToken() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// identityKey is where the identity is in the stable store.
var identityKey = []byte("tenure.identity")

// loadIdentity reads the identity of the data, or makes one for empty data. It
// refuses the data of another node.
func loadIdentity(stable raft.StableStore, id string) (identity, error) {
	i, err := readIdentity(stable)
	switch {
	case err != nil:
		return identity{}, err
	case i.ID == "":
		fresh := identity{ID: id, Incarnation: newToken()}
		return fresh, fresh.save(stable)
	case i.ID != id:
		return identity{}, fmt.Errorf("the data belongs to node %q, not %q: use this node's directory or an empty one", i.ID, id)
	}
	return i, nil
}

// readIdentity reads the identity of the data, whoever's it is; empty data has the
// zero value.
func readIdentity(stable raft.StableStore) (i identity, err error) {
	value, err := stable.Get(identityKey)
	if isNotFound(err) {
		return i, nil
	}
	if err == nil {
		err = json.Unmarshal(value, &i)
	}
	if err != nil {
		return identity{}, fmt.Errorf("reading the node's identity: %w", err)
	}
	return i, nil
}

// isNotFound recognises a missing key by its text, as hashicorp/raft does.
func isNotFound(err error) bool { return err != nil && err.Error() == "not found" }

func (i identity) save(stable raft.StableStore) error {
	value, err := json.Marshal(i)
	if err != nil {
		return err
	}
	if err := stable.Set(identityKey, value); err != nil {
		return fmt.Errorf("writing the node's identity: %w", err)
	}
	return nil
}

// changeIdentity changes what the node's data says it is, on the disk first.
func (n *Node) changeIdentity(change func(*identity) error) error {
	n.changing.Lock()
	defer n.changing.Unlock()
	i := n.identity()
	if err := change(&i); err != nil {
		return err
	}
	if err := i.save(n.guard.ForNode().Stable); err != nil {
		return err
	}
	n.who.Store(&i)
	return nil
}
