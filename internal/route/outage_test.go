package route

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/wire"
)

// An electing endpoint has no leader until a given time. It counts the traffic.
type electing struct {
	until           time.Time
	commands, bytes int // received, and sent in refusals
}

func (e *electing) Lease(_ context.Context, b Batch) []tenure.Result {
	e.commands += len(b.Commands)
	if time.Now().After(e.until) {
		return make([]tenure.Result, len(b.Commands))
	}
	response := wire.AppendLeaseAnswer(nil, b.Commands, b.Fail(&tenure.UnavailableError{MaybeApplied: true, Reason: "no leader"}))
	e.bytes += len(response)
	results, err := wire.DecodeLeaseAnswer(response, b.Commands)
	if err != nil {
		return b.Fail(err)
	}
	return results
}

func TestElectionDoesNotMultiplyRenewals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const leases = 1000
		req := tenure.RenewRequest{Owner: "o"}
		for i := range leases {
			req.Renewals = append(req.Renewals, tenure.Renewal{Key: fmt.Sprint(i), Epoch: 1, TTL: time.Minute})
		}
		e := &electing{until: time.Now().Add(2 * time.Second)}
		store := (&Router{
			Endpoint: func(context.Context) (Endpoint, error) { return e, nil },
			Clock:    tenure.MonotonicClock(),
			Largest:  func() time.Duration { return time.Hour },
		}).Store()
		for i, r := range store.Renew(t.Context(), req) {
			if r.Err != nil {
				t.Fatal(i, r.Err)
			}
		}
		if e.commands < 2*leases || e.commands > 2*leases+50 || e.bytes > 10_000 {
			t.Errorf("%d renewals took %d commands and %d bytes of refusals", leases, e.commands, e.bytes)
		}

		e.until = time.Now().Add(time.Hour)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for i, r := range store.Renew(ctx, req) {
			var u *tenure.UnavailableError
			if !errors.As(r.Err, &u) || !u.MaybeApplied || u.Key != req.Renewals[i].Key {
				t.Fatalf("renewal %d without a leader: %v", i, r.Err)
			}
		}
	})
}
