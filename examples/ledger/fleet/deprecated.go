// Package fleet is the former name of package demo.
//
// Deprecated: Use [demo].
package fleet

import (
	"context"

	"example.com/tenure/examples/ledger/demo"
	"example.com/tenure/examples/ledger/replica"
)

// The types of package demo.
type (
	Ack    = demo.Ack
	Config = demo.Config
	Faults = demo.Faults
	Fleet  = demo.Fleet
	Load   = demo.Load
	Report = demo.Report
)

// Start calls [demo.Start].
func Start(cfg Config) (*Fleet, error) { return demo.Start(cfg) }

// Check calls [demo.Check].
func Check(ctx context.Context, cfg Config, l *Load) (Report, error) { return demo.Check(ctx, cfg, l) }

// FreePeers calls [demo.FreePeers].
func FreePeers(n int) ([]replica.Peer, error) { return demo.FreePeers(n) }

// Local calls [demo.Local].
func Local(n int, firstNode, firstHTTP string) ([]replica.Peer, error) {
	return demo.Local(n, firstNode, firstHTTP)
}
