package scenario

import (
	"context"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// Lease returns a lease whose gate stays open until the test ends, whatever other
// leases exist. It stands for an owner with a stopped clock, which only the store's
// seal can fence.
func Lease(t testing.TB, epoch uint64) *holder.Lease {
	t.Helper()
	h, err := holder.New(holder.Config{Store: grantAll{epoch}, Replica: "test", TTL: tenure.MaxTTL, Clock: tenure.MonotonicClock()})
	Must(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		Must(t, h.Close(ctx))
	})
	lease, err := h.Acquire(t.Context(), leaseKey)
	Must(t, err)
	return lease
}

// Must stops the test on an error.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

const leaseKey = "key"

// grantAll is a tenure.Store that grants one key to every owner at a fixed epoch.
type grantAll struct{ epoch uint64 }

func (g grantAll) grant(owner string) []tenure.Result {
	record := tenure.Record{Key: leaseKey, Owner: owner, Epoch: g.epoch, Held: true}
	return []tenure.Result{{Grant: tenure.Grant{Record: record, TTL: tenure.MaxTTL, Index: 1}}}
}

func (g grantAll) Acquire(_ context.Context, r tenure.AcquireRequest) []tenure.Result {
	return g.grant(r.Owner)
}

func (g grantAll) Renew(_ context.Context, r tenure.RenewRequest) []tenure.Result {
	return g.grant(r.Owner)
}

func (g grantAll) Release(_ context.Context, r tenure.ReleaseRequest) []tenure.Result {
	return g.grant(r.Owner)
}

func (g grantAll) Forget(_ context.Context, r tenure.ForgetRequest) []tenure.Result {
	return g.grant(r.Owner)
}
