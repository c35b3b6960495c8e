package httpapi

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/wire"
)

// redialTime limits how long a call dials an address again that leads to spares.
const redialTime = 3 * time.Second

// A spareRefusal is the response of a spare that names the voters. The spare has applied nothing.
type spareRefusal struct{ error }

func (r spareRefusal) Unwrap() error { return r.error }

func isFromSpare(err error) bool { return errors.As(err, new(spareRefusal)) }

// attemptPastSpares sends the call to order[0], which may be a load balancer. While spares refuse
// the call, it repeats the call on new connections. It stops once a voter responds at its own address,
// or a later address of order is ready.
func (c *Client) attemptPastSpares(ctx context.Context, call call, order []target, body []byte) (*http.Response, error) {
	response, err := c.attemptMonitored(ctx, call, order, body)
	if !isFromSpare(err) || len(c.targets.addrs) == 0 { // A client without addresses is for one replica.
		return response, err
	}
	limit := redialTime
	if deadline, ok := ctx.Deadline(); ok { // The deadline would make the outcome of a change unknown.
		limit = min(limit, time.Until(deadline)/2)
	}
	search, stop := context.WithTimeout(ctx, limit)
	defer stop()
	stopAt := func(t target, want health) {
		if c.probe(search, t) >= want {
			stop()
		}
	}
	voters := c.targets.referred()
	for _, voter := range voters {
		go stopAt(voter, responding)
	}
	for _, later := range order[1:] {
		if !slices.Contains(voters, later) {
			go stopAt(later, ready)
		}
	}
	for isFromSpare(err) {
		if !wire.AwaitRedial(search) {
			return nil, further(&tenure.UnavailableError{Reason: order[0].String() + " reaches only a spare"}, err)
		}
		c.http.CloseIdleConnections() // A spare of 0.11.0 keeps its connection open.
		response, err = c.attemptMonitored(ctx, call, order, body)
	}
	return response, err
}
