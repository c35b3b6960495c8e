package ways

import (
	"context"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/seats"
	"example.com/tenure/node"
)

// callsOnCluster owns a key without a holder. It asks for the largest TTL.
func callsOnCluster(ctx context.Context, c *Candidate) error {
	return c.ownByCalls(ctx, func(ctx context.Context, epoch uint64) tenure.Result {
		if epoch == 0 {
			ask := tenure.Ask{Key: c.Key, RequestID: c.Name, TTL: c.largestTTL}
			return c.Cluster.Acquire(ctx, tenure.AcquireRequest{Owner: c.Name, Asks: []tenure.Ask{ask}})[0]
		}
		renewal := tenure.Renewal{Key: c.Key, Epoch: epoch, TTL: c.largestTTL}
		return c.Cluster.Renew(ctx, tenure.RenewRequest{Owner: c.Name, Renewals: []tenure.Renewal{renewal}})[0]
	})
}

// callsOverHTTP sends the requests of 'tenure acquire' and 'tenure renew'.
func callsOverHTTP(ctx context.Context, c *Candidate) error {
	connections := seats.NewHTTPClient(node.Config{Network: c.Network})
	defer connections.CloseIdleConnections()
	api := httpapi.ClientAt(connections, c.Addr)
	ttl := c.largestTTL.Milliseconds()
	resultOf := func(g httpapi.Grant, err error) tenure.Result {
		return tenure.Result{Grant: tenure.Grant{Record: g.Record, TTL: time.Duration(g.TTLMillis) * time.Millisecond}, Err: err}
	}
	return c.ownByCalls(ctx, func(ctx context.Context, epoch uint64) tenure.Result {
		if epoch == 0 {
			return resultOf(api.Acquire(ctx, httpapi.AcquireRequest{Key: c.Key, Owner: c.Name, RequestID: c.Name, TTLMillis: ttl}))
		}
		tenures := []httpapi.Tenure{{Key: c.Key, Epoch: httpapi.Epoch(epoch)}}
		results, err := api.Renew(ctx, httpapi.RenewRequest{Owner: c.Name, TTLMillis: ttl, Tenures: tenures})
		if err != nil {
			return tenure.Result{Err: err}
		}
		return resultOf(results[0].Grant, results[0].Err)
	})
}

// ownByCalls acquires with the epoch 0, and then renews every second. It uses the whole TTL, counted from
// before each request, because all replicas share a clock.
func (c *Candidate) ownByCalls(ctx context.Context, call func(ctx context.Context, epoch uint64) tenure.Result) error {
	var epoch uint64
	var sent, fence time.Time
	extend := func() error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		sent = time.Now()
		result := call(ctx, epoch)
		if result.Err == nil {
			epoch = result.Grant.Record.Epoch
			fence = sent.Add(result.Grant.TTL)
		}
		return result.Err
	}
	if err := extend(); err != nil {
		return err
	}
	return c.Own(ctx, func() error {
		if time.Since(sent) >= time.Second {
			_ = extend() // A failure leaves the fence where it is.
		}
		if !time.Now().Before(fence) {
			return errClosed
		}
		return nil
	})
}
