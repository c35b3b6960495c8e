package tenure

import "time"

// A Record is what the cluster knows of a key. Its JSON is that of the HTTP API.
type Record struct {
	Key   string `json:"key"`
	Owner string `json:"owner"` // of the present tenure, or of the last one if Held is false; "" if unknown
	// Epoch is that of the present or the last tenure. For a key without a
	// record it is the epoch which its next tenure will be above.
	Epoch uint64 `json:"epoch"`
	// ForgottenAtEpoch is the key's forgotten epoch: durable copies written
	// under epochs up to this one are dead. It never goes down.
	ForgottenAtEpoch uint64 `json:"forgotten_at_epoch"`
	Held             bool   `json:"held"` // a tenure stands; it may be past its TTL, see [View]
}

// A Grant is what an acquire or a renewal returns.
type Grant struct {
	Record Record
	// TTL is the one that holds: the greatest that was asked for within the
	// tenure. The store admits nobody else for that long from the instant at
	// which it applied the grant.
	TTL time.Duration
	// Index is the grant index: the index of the Raft log entry of the newest
	// acquire or renewal of the tenure.
	Index uint64
}

// A View is a record as one node sees it.
type View struct {
	Record Record
	TTL    time.Duration // of the tenure, 0 if the record is not held
	Index  uint64        // grant index of the tenure, 0 if the record is not held
	// Expired says that, as the answering node judges, the tenure's TTL has
	// passed: another acquire would be granted. Expiry by itself changes
	// nothing, so a held and expired tenure can still be renewed.
	Expired   bool
	Remaining time.Duration // until Expired in the answering node's judgement, from 0 to TTL
	// FreeFor is for how long, at least, the key has been free or Expired: a node can't
	// tell of the time before its start, or before a snapshot that replaced its state.
	// It is 0 for a key without a record.
	FreeFor time.Duration
}

// An Ownership is what a node or a client knows of a key's tenure, without asking
// anyone: to route a request to the tenure's owner. It may be behind the cluster by
// what it says.
type Ownership struct {
	Owner     string        // "" if the key is free
	Epoch     uint64        // of the tenure that stands, or of the last
	Held      bool          // a tenure stands
	Expired   bool          // as the node judges that knows it, its TTL has passed
	Remaining time.Duration // until Expired; 0 where a client answers, which hears of no renewals
	// Age is how long ago a node last heard from its leader how far the log was
	// committed, and had applied and, to a client, told that much: but for the time
	// that the messages took, the answer is not older. It is 0 on the leader, which
	// may take an election timeout (up to ten with slow disks or links) to notice that it
	// was deposed, and then leaves out for how long it may have been frozen. It is negative
	// while it is not known: before a node or client that was opened has caught up.
	Age time.Duration
}
