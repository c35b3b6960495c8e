// Package observer records reads, local lookups and watches during a run.
//
// Deprecated: Use package workload.
package observer

import (
	"context"

	"example.com/tenure/jepsen-lite/workload"
	"example.com/tenure/node"
)

// Observer is [workload.Observer].
type Observer = workload.Observer

// Quiet is [workload.Quiet].
const Quiet = workload.Quiet

// Watch calls [workload.Watch].
func Watch(ctx context.Context, j workload.Journal, name string, run int, n *node.Node) error {
	return workload.Watch(ctx, j, name, run, n)
}
