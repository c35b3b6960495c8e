// Package workload implements the replicas of a test run. They acquire keys, write to durable
// copies through the gate, hand keys over and forget them. The arena gives each incarnation of a
// replica a lease store, a clock, a journal for its events, and the durable copies.
//
// A replica records an invocation before it sends the request, and a completion after it
// receives the response. It records a gate check with a clock reading from before the check. A
// pause at any step therefore cannot make the history claim more than what happened.
//
//	p, err := workload.Start(ctx, workload.Config{Name: "r1", Store: client, ...})
//	...
//	p.Close() // releases its leases, unless it has been killed
package workload
