//go:build unix

package client_test

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/route"
	"example.com/tenure/node"
)

func poll() error {
	time.Sleep(time.Millisecond)
	return nil
}

func dialLifeline(t *testing.T, cfg client.Config) *client.Client {
	t.Helper()
	c, err := client.Dial(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// openLoneNode returns the address of a new cluster of one node.
func openLoneNode(t *testing.T) string {
	t.Helper()
	addr := freeport.For(t)
	n, err := node.Open(t.Context(), node.Config{ID: "n", Listen: addr, Peers: []node.Peer{{ID: "n", Addr: addr}}, Storage: node.MemoryStorage()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close() })
	if err := n.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	if route.LifelineOf(n) == nil {
		t.Error("a node on TCP has no lifeline")
	}
	return addr
}

// openLine returns a line of the client, and a request that renews a tenure.
func openLine(t *testing.T, c *client.Client) (route.Line, tenure.RenewRequest) {
	t.Helper()
	ask := tenure.Ask{Key: "key", RequestID: "id", TTL: time.Minute}
	result := c.Acquire(t.Context(), tenure.AcquireRequest{Owner: "owner", Asks: []tenure.Ask{ask}})[0]
	if result.Err != nil {
		t.Fatal(result.Err)
	}
	line, err := route.LifelineOf(c).Dial(time.Now().Add(time.Minute), poll)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(line.Close)
	return line, tenure.RenewRequest{Owner: "owner", Renewals: []tenure.Renewal{{Key: ask.Key, Epoch: result.Grant.Record.Epoch, TTL: ask.TTL}}}
}

func TestLifelineRenewsUntilItsStoreStops(t *testing.T) {
	c := dialLifeline(t, client.Config{Addrs: []string{openLoneNode(t)}})
	line, req := openLine(t, c)
	for i := range 2000 { // more than a new socket's buffer takes
		req.Renewals = append(req.Renewals, tenure.Renewal{Key: fmt.Sprintf("%0200d", i), Epoch: 1, TTL: time.Minute})
	}
	results, err := line.Renew(time.Now().Add(time.Minute), req)
	if err != nil {
		t.Fatal(err)
	}
	if results[0].Err != nil || !errors.Is(results[2000].Err, tenure.ErrLost) {
		t.Errorf("the results are %v and %v", results[0].Err, results[2000].Err)
	}
	_ = c.Close()
	if _, err := line.Renew(time.Now().Add(time.Minute), req); !errors.Is(err, tenure.ErrStopped) {
		t.Errorf("a renewal after Close returned %v", err)
	}
}

func TestLifelineSendsNothingAfterItsDeadline(t *testing.T) {
	c := dialLifeline(t, client.Config{Addrs: []string{openLoneNode(t)}})
	line, req := openLine(t, c)
	if _, err := line.Renew(time.Now(), req); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a late renewal returned %v", err)
	}
}

func TestLifelineKeepsToTheClientsCluster(t *testing.T) {
	c := dialLifeline(t, client.Config{Addrs: []string{openLoneNode(t), openLoneNode(t), freeport.For(t)}})
	ask := tenure.Ask{Key: "key", RequestID: "id", TTL: time.Minute}
	if err := c.Acquire(t.Context(), tenure.AcquireRequest{Owner: "owner", Asks: []tenure.Ask{ask}})[0].Err; err != nil {
		t.Fatal(err)
	}
	connected := 0
	for range 3 {
		if line, err := route.LifelineOf(c).Dial(time.Now().Add(time.Minute), poll); err == nil {
			connected++
			line.Close()
		}
	}
	if connected != 1 {
		t.Errorf("the lifeline connected to %d of the addresses, want 1", connected)
	}
}

func TestLifelineBypassesNoWrapper(t *testing.T) {
	addrs := []string{freeport.For(t)}
	plain := dialLifeline(t, client.Config{Addrs: addrs, Network: node.TCP()})
	if route.LifelineOf(plain) == nil {
		t.Error("a client on TCP has no lifeline")
	}
	if route.LifelineOf(struct{ *client.Client }{plain}) != nil {
		t.Error("a wrapped client has a lifeline")
	}
	if route.LifelineOf(dialLifeline(t, client.Config{Addrs: addrs, Network: struct{ node.Network }{node.TCP()}})) != nil {
		t.Error("a client on a custom network has a lifeline")
	}
}
