package workload

import (
	"context"

	"example.com/tenure"
	"example.com/tenure/internal/owners"
	"example.com/tenure/jepsen-lite/history"
)

// A Will releases the leases of a dead replica, as package lastwill does, and records each
// release.
type Will struct {
	owners.Releaser // the cluster
	Journal         Journal
	Replica         string
}

// Execute releases an owner's leases. It gives up when ctx is cancelled.
func (w Will) Execute(ctx context.Context, owner string) error {
	_, err := owners.Release(ctx, w, []string{owner})
	return err
}

// Release implements owners.Releaser.
func (w Will) Release(ctx context.Context, req tenure.ReleaseRequest) []tenure.Result {
	asks := make([]history.Event, len(req.Endings))
	for i, e := range req.Endings {
		asks[i] = history.Event{
			Kind: history.Invoke, ID: w.Journal.NextID(), F: history.Release, Client: w.Replica, Key: e.Key, Owner: req.Owner, Epoch: e.Epoch,
		}
		w.Journal.Record(asks[i])
	}
	results := w.Releaser.Release(ctx, req)
	for i, result := range results {
		e := completion(asks[i], result)
		e.Client = w.Replica
		w.Journal.Record(e)
	}
	return results
}
