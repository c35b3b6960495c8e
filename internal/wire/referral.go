package wire

import (
	"context"
	"time"
)

// A Referral says where the voters of a cluster with seats are. Every replica that knows
// them sends one in its hello. Older releases ignore it.
type Referral struct {
	ClusterID    string
	Predecessors []string `json:",omitempty"`
	Voters       []string
}

// IsSpare reports whether the sender knows the voters of a cluster, but is not a member.
func (h Hello) IsSpare() bool { return h.ClusterID == "" && h.Referral != nil }

// redialPause limits a client to 100 connections per second while it looks for a voter.
const redialPause = 10 * time.Millisecond

// AwaitRedial pauses before a client dials an address again that has led to a spare.
// It reports false if ctx is cancelled first.
func AwaitRedial(ctx context.Context) bool {
	select {
	case <-time.After(redialPause):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
