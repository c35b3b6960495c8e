// Package virtual runs a plan in virtual time. Real nodes, Raft, the wire protocol and holders
// run in a testing/synctest bubble, with a simulated network, simulated disks and a clock for
// each host. The simulation enters the product only through node.Network, node.Storage and
// tenure.Clock.
//
// A minute of cluster time takes a few seconds. A replay repeats the plan, but not the
// scheduling of goroutines or Raft's random timeouts, so two runs of a plan exchange different
// messages.
package virtual
