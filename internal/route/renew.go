package route

import (
	"context"
	"slices"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/spare"
	"example.com/tenure/internal/wire"
)

// Renew implements [tenure.Store].
func (v Store) Renew(ctx context.Context, req tenure.RenewRequest) []tenure.Result {
	if err := v.admit(req.Owner); err != nil { // a holder that adopts a tenure begins with a renewal
		return slices.Repeat([]tenure.Result{{Err: err}}, len(req.Renewals))
	}
	b := renewalBatch(req)
	defer b.recycle(ctx)
	return v.router.route(ctx, b)
}

// renewalBatch returns the commands of a request, in memory that [Batch.recycle] offers for reuse.
func renewalBatch(req tenure.RenewRequest) Batch {
	commands := spare.Commands.Make(len(req.Renewals))
	for i, r := range req.Renewals {
		c := &commands[i]
		c.Kind, c.Owner = fsm.Renew, req.Owner
		c.Key, c.Epoch, c.TTL = r.Key, r.Epoch, r.TTL
	}
	return Batch{Commands: commands}
}

// recycle offers the commands for reuse after a call with ctx has returned.
func (b Batch) recycle(ctx context.Context) {
	if ctx.Err() == nil { // else a leader in this process may still have the commands
		spare.Commands.Free(b.Commands)
	}
}

// Renewed is the outcome of a holder's renewals. The zero value grants nothing.
type Renewed struct {
	// All is true if every tenure was extended by the TTL that its renewal asked for.
	All bool
	// Results has one result per renewal if All is false.
	Results []tenure.Result
}

// A Renewer is an [Endpoint] that can renew without a command and a result for each key. Those
// take most of the CPU time of a caller whose renewals all succeed.
type Renewer interface {
	Renew(ctx context.Context, req tenure.RenewRequest) Renewed
}

// Renew is [Store.Renew] for a holder, which needs no record of a tenure that was extended. The
// request must fit into one message. The first attempt uses a [Renewer] if there is one.
func (r *Router) Renew(ctx context.Context, req tenure.RenewRequest) Renewed {
	to, unreachable := r.Endpoint(ctx)
	var first Renewed
	if renewer, ok := to.(Renewer); ok {
		first = renewer.Renew(ctx, req)
	} else if unreachable == nil {
		return Renewed{Results: r.Store().Renew(ctx, req)}
	}
	if first.All {
		return first
	}
	b := renewalBatch(req)
	defer b.recycle(ctx)
	c := r.begin(b)
	if unreachable != nil {
		c.last = unreachable
	} else {
		c.open = slices.DeleteFunc(c.open, func(i int) bool { return c.settle(i, first.Results[i]) })
		spare.Results.Free(first.Results)
	}
	return Renewed{Results: c.retry(ctx)}
}

// Renew implements [Renewer].
func (r Remote) Renew(ctx context.Context, req tenure.RenewRequest) Renewed {
	buffer := wire.Buffer(len(req.Renewals))
	defer spare.Bytes.Free(buffer) // a call copies its request
	request, ok := wire.AppendRenewRequest(buffer, req)
	if !ok {
		return Renewed{Results: r.Lease(ctx, renewalBatch(req))}
	}
	answer, err := r.Conn.Call(ctx, wire.OpLease, r.Flags|wire.FlagBrief, request)
	if err == nil && wire.AllRenewed(answer) {
		return Renewed{All: true}
	}
	b := renewalBatch(req)
	defer b.recycle(ctx)
	return Renewed{Results: r.results(b, answer, err)}
}
