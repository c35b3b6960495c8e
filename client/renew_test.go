//go:build unix

package client_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/wire"
)

// A real node sends the brief response only to a holder, and only if all renewals succeed.
func TestHolderRenewalsAgreeWithTheStore(t *testing.T) {
	c := dialLifeline(t, client.Config{Addrs: []string{openLoneNode(t)}})
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	req := tenure.RenewRequest{Owner: "owner"}
	for i := range 3 {
		ask := tenure.Ask{Key: fmt.Sprint("key-", i), RequestID: "id", TTL: time.Minute}
		result := c.Acquire(ctx, tenure.AcquireRequest{Owner: req.Owner, Asks: []tenure.Ask{ask}})[0]
		if result.Err != nil {
			t.Fatal(result.Err)
		}
		req.Renewals = append(req.Renewals, tenure.Renewal{Key: ask.Key, Epoch: result.Grant.Record.Epoch, TTL: ask.TTL})
	}

	before := c.Renew(ctx, req)[0]
	if before.Err != nil {
		t.Fatal(before.Err)
	}
	if renewed := route.Of(c).Renew(ctx, req); !renewed.All {
		t.Errorf("three held tenures were renewed with %+v", renewed)
	}
	if after := c.Renew(ctx, req)[0]; after.Grant.Index < before.Grant.Index+2 {
		t.Errorf("the brief renewal had no entry between %d and %d", before.Grant.Index, after.Grant.Index)
	}

	ending := tenure.Ending{Key: req.Renewals[1].Key, Epoch: req.Renewals[1].Epoch}
	if err := c.Release(ctx, tenure.ReleaseRequest{Owner: req.Owner, Endings: []tenure.Ending{ending}})[0].Err; err != nil {
		t.Fatal(err)
	}
	renewed := route.Of(c).Renew(ctx, req)
	if renewed.All || renewed.Results[0].Err != nil || !errors.Is(renewed.Results[1].Err, tenure.ErrLost) || renewed.Results[2].Err != nil {
		t.Errorf("after the release of the second tenure, the outcome is %+v", renewed)
	}
}

// An olderNode grants everything except the renewals of one key, and ignores wire.FlagBrief.
type olderNode struct {
	leader atomic.Pointer[string]
	lost   atomic.Pointer[string]
}

func (n *olderNode) serve(host string, req *wire.Request) {
	if leader := *n.leader.Load(); leader != host && req.Flags&wire.FlagForwarded != 0 {
		req.Reply(wire.AppendFailure(nil, &wire.NotLeader{LeaderID: leader, LeaderAddr: leader + ":1"}))
		return
	}
	commands, _, _ := wire.DecodeLeaseRequest(req.Payload)
	results := make([]tenure.Result, len(commands))
	for i, c := range commands {
		results[i].Grant = tenure.Grant{Record: tenure.Record{Key: c.Key, Owner: c.Owner, Epoch: 1, Held: true}, TTL: c.TTL}
		if c.Key == *n.lost.Load() {
			results[i] = tenure.Result{Err: &tenure.LostError{Key: c.Key, Owner: c.Owner, Epoch: c.Epoch}}
		}
	}
	req.Reply(wire.AppendLeaseAnswer(nil, commands, results))
}

// A holder keeps its leases through a change of leader, a vanished leader and the loss of a neighbor.
func TestHolderRenewalsWithOlderNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n1, n2, n3, none, second := "n1", "n2", "n3", "", "second"
		var nodes olderNode
		nodes.leader.Store(&n1)
		nodes.lost.Store(&none)
		c, network := scriptedNodes(t, []string{n1, n2, n3}, nodes.serve)
		h, err := holder.New(holder.Config{Store: c, Replica: "r", Clock: tenure.MonotonicClock()})
		if err != nil {
			t.Fatal(err)
		}
		defer h.Close(t.Context())
		leases := h.AcquireMany(t.Context(), []string{"first", second})
		staysOpen := func(when string, lease *holder.Lease) {
			t.Helper()
			for range 300 {
				time.Sleep(100 * time.Millisecond)
				if err := lease.AssertHeld(); err != nil {
					t.Fatalf("%s: %v", when, err)
				}
			}
		}

		nodes.leader.Store(&n2)
		staysOpen("after a change of leader", leases[1].Lease)
		network.Cut("c", n2)
		nodes.leader.Store(&n3)
		staysOpen("after the leader vanished", leases[1].Lease)
		nodes.lost.Store(&second)
		staysOpen("after the loss of its neighbor", leases[0].Lease)
		if err := leases[1].Lease.Err(); !errors.Is(err, tenure.ErrLost) {
			t.Errorf("the lost lease reports %v", err)
		}
	})
}
