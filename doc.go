// Package tenure defines the types and errors of Tenure, an embedded lease cluster that
// keeps each tenant of a service on at most one replica at a time.
//
// # Where to start
//
// All replicas of a program are identical. They find each other through a seed address, and
// choose three voters among themselves. Choose the package by what you have:
//
//   - For a lock or a leader, [example.com/tenure/embedded] provides leases with one call.
//   - For writes to your own SQL database, [example.com/tenure/sqlfence] refuses those of a former owner.
//   - For an existing service or worker, [example.com/tenure/service] gives each tenant or
//     partition an owner, forwards requests to it, and moves it gracefully.
//   - For a new service, [example.com/tenure/app] adds a SQLite database per tenant.
//   - For another language, the command 'tenure host' does the same.
//
// [example.com/tenure/jepsen-lite] tests any of them under faults. These are the layers below them:
//
//   - [example.com/tenure/fleet] places and wakes tenants, forwards requests and runs alarms.
//   - [example.com/tenure/durable] stores a tenant's log on files, PostgreSQL or S3.
//   - [example.com/tenure/durable/sqlitedb] gives each tenant a SQLite database.
//   - [example.com/tenure/lock] and [example.com/tenure/holder] provide locks and leases.
//   - [example.com/tenure/node] and [example.com/tenure/client] run and reach the cluster.
//
// # A first lock
//
// Without seeds, a replica runs alone on loopback, and needs no setup:
//
//	r, err := embedded.Open(ctx, embedded.Config{Voters: &embedded.Voters{Name: "reports"}})
//	defer r.Close()
//	ctx, unlock, err := r.Locks().Lock(ctx, "report")
//	defer unlock()
//
// examples/lock is that program in full. examples/locktls adds seeds and TLS. With seeds, Lock
// waits until an operator has created the cluster once with 'tenure init'.
//
// # Terms
//
// docs/concepts.md defines key, owner, tenure, epoch, grant, fence, margin and gate.
//
// In this package and in package holder, "the store" is the lease cluster: a [Store] is a node
// or a client. In the manual and in packages durable and service, the store is instead the
// database or directory that holds the tenants' data.
package tenure
