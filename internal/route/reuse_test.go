package route

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
)

// An abandoned endpoint keeps the commands of a call that ends, as a leader's queue does.
type abandoned struct {
	cancel   context.CancelFunc
	commands []fsm.Command
}

func (a *abandoned) Lease(ctx context.Context, b Batch) []tenure.Result {
	a.commands = b.Commands
	a.cancel()
	return b.Fail(Unavailable(ctx.Err()))
}

func TestCommandsOfACancelledRenewalAreNotReused(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	endpoint := &abandoned{cancel: cancel}
	r := &Router{
		Endpoint: func(context.Context) (Endpoint, error) { return endpoint, nil },
		Clock:    tenure.MonotonicClock(),
		Largest:  func() time.Duration { return time.Hour },
	}
	req := tenure.RenewRequest{Owner: "a"}
	for i := range 100 {
		req.Renewals = append(req.Renewals, tenure.Renewal{Key: fmt.Sprint("k", i), Epoch: 1, TTL: time.Second})
	}
	r.Store().Renew(ctx, req)
	if !slices.Equal(endpoint.commands, fsm.Renewals(req)) {
		t.Errorf("the endpoint's commands are now %+v", endpoint.commands[:1])
	}
}
