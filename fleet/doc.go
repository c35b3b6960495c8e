// Package fleet has a service's tenants served: each by one replica, spread over
// those that run, moved without a gap when one leaves, and each request at the
// right place.
//
//	f, err := fleet.Join(ctx, fleet.Config[*Ledger]{
//		Name: "ledger", Cluster: n, Replica: "r1", Addr: "10.0.0.5:8080",
//		Tenants: fleet.Poll(time.Minute, listTenants),
//		Open:    openLedger,       // the tenant is ours
//		Close:   (*Ledger).Close,  // no request is under way any more
//	})
//	mux.Handle("POST /tenants/{t}/entries", f.Handle(fleet.PathValue("t"), appendEntry))
//	...
//	err = f.Drain(ctx)             // on SIGTERM
//
// With [OnDemand], tenants open on their first request, close when idle and can be
// deleted.
//
// # What it guarantees
//
// Two replicas never serve one tenant: only the lease decides, and a lease is
// asked before and after every request. Whatever else a fleet does is advice.
//
// A tenant that moves is not served for as long as its Close and Open take, and
// a few log entries; requests wait meanwhile. Requests that can't have been done
// are passed on again; no other is.
//
// # How it works
//
// The leases are the only thing that replicas have in common: who owns which
// tenant, who runs and at which address, what is to move and why are keys that
// start with the fleet's name, and all follow them by a watch.
//
// One replica plans. It proposes to move tenants from those that leave or are
// cordoned, and evens the loads out when nothing else happens. The one that is
// to get a tenant says that it is ready, by a key, and the owner then holds new
// requests back, waits for those under way, closes the tenant and releases its
// lease to that replica and no other.
//
// The planner is not needed to keep tenants served. When a replica dies the
// others know its tenants, and each queues for its part of them.
package fleet
