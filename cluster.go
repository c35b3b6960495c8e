package tenure

import "time"

// A Member is a node of the cluster.
type Member struct {
	ID          string // as configured, unique in the cluster
	Incarnation string // made once a data folder
	Addr        string // of its one port
	Voter       bool   // counts for the quorum; a nonvoter only follows
	Leader      bool   // as the answering node knows
	// Reachable says that the member answered the node that tells of it, about
	// a second ago. It ran that Version then, and had yet to apply Behind log
	// entries that were committed.
	Reachable bool
	Version   string
	Behind    uint64
	// Unprobed reports that the first probe has not finished, so that Reachable is
	// false without a failure.
	Unprobed bool `json:",omitempty"`
}

// A ClusterChange is what an operator changes for a whole cluster. A zero field
// changes nothing.
type ClusterChange struct {
	// Finalize has the cluster use what only new versions of the program know,
	// up to what the leader does. Every member must answer and know it. There
	// is no way back to an older program.
	Finalize bool
	// LargestTTL raises the largest TTL. It never goes down. A backup from
	// before does not know it: take one after.
	LargestTTL time.Duration
	// StoresKnown lets the forgotten floor move, so that the records of forgotten
	// keys are dropped. It declares that every key with stored data has a record in
	// this cluster: the data of any other key is dead once the floor passes it.
	StoresKnown bool
	// StopFloor stops the forgotten floor: a forgotten key keeps its record. New and
	// restored clusters start that way. See [ErrNotFinalized].
	StopFloor bool
}

// States of the forgotten floor, as [Status] reports them.
const (
	FloorMoving  = "moving"  // records of forgotten keys are dropped
	FloorStopped = "stopped" // records of forgotten keys are kept
	FloorPinned  = "pinned"  // stopped permanently, because records were pruned
)

// A PruneRequest selects free and expired records to drop.
type PruneRequest struct {
	Prefix string `json:"prefix"`            // required
	DryRun bool   `json:"dry_run,omitempty"` // count, and change nothing
	// NoData declares that no key with the prefix has stored data. Without it,
	// pruning skips forgotten keys and stops the forgotten floor permanently.
	NoData bool `json:"no_data,omitempty"`
}

// A PruneResult counts the records with the prefix of a [PruneRequest].
type PruneResult struct {
	Pruned int `json:"pruned"` // dropped, or to be dropped in a dry run
	Held   int `json:"held"`   // kept: held and not expired, or changed during the call
	Fleet  int `json:"fleet"`  // kept: keys of fleets
	// Forgotten records are kept because their forgotten epoch differs from the
	// forgotten floor, which would replace it.
	Forgotten int `json:"forgotten"`
}

// Roles a node can be in, as [Status] tells.
const (
	RoleBootstrapping = "bootstrapping" // waits for all listed peers before there is a cluster
	RoleJoining       = "joining"       // waits to be let into a cluster
	RoleFollower      = "follower"      // Raft's
	RoleCandidate     = "candidate"     // Raft's
	RoleLeader        = "leader"        // Raft's
	RoleRemoved       = "removed"       // was removed from the cluster; its data is of no use any more
	RoleStopped       = "stopped"       // closed or failed
)

// A Status is what a node knows of itself and the cluster, without asking
// anyone.
type Status struct {
	ID          string
	Incarnation string
	ClusterID   string // "" before the bootstrap or the join
	Addr        string
	Version     string // of the program
	Role        string // one of the Role constants
	Leader      string // the leader's node id, "" when none is known
	LeaderAddr  string
	Term        uint64
	CommitIndex uint64
	// AppliedIndex and Checksum belong together: two nodes that agree on the
	// first must agree on the second.
	AppliedIndex uint64
	Checksum     uint64
	LargestTTL   time.Duration // of the cluster, 0 before the bootstrap
	Records      int           // keys with a record
	Held         int           // of them, keys whose tenure stands
	Waiting      int           // acquires that wait in queues, on the leader
	Members      []Member
	WaitsFor     string // before the node can serve, "" if it can or has stopped
	Err          string // why the node failed, "" if it did not

	FormatVersion uint8  // of the log and snapshots; finalizing raises it
	Floor         string // one of the Floor constants, "" before the bootstrap
	KeyQuota      int    // records at which this node, as leader, refuses new keys; 0 for no quota
}

// A Page is a part of a listing of records, in the order of their keys' bytes.
type Page struct {
	Views  []View
	Cursor string // where the next page goes on, "" after the last
}

// A Listing selects records.
type Listing struct {
	Prefix string // only keys that start with these bytes
	Owner  string // only tenures of this owner, "" for all records
	Limit  int    // at most so many a page, 1 to MaxListing; 0 is DefaultListing
	Cursor string // of the page before, "" for the first
}

// Bounds of a [Listing]'s Limit.
const (
	DefaultListing = 100
	MaxListing     = 1000
)
