package client_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/jepsen-lite/virtual"
	"example.com/tenure/node"
)

// Goal: a client knows the owners of the keys that it follows, without asking, and
// says how old that is: when no node can be reached any more it goes on to answer,
// and its age grows.
func TestOwner(t *testing.T) { synctest.Test(t, testOwner) }

func testOwner(t *testing.T) {
	const addr = "n1:1"
	network := virtual.NewNet(1)
	n, err := node.Open(t.Context(), node.Config{
		ID: "n1", Listen: addr, Peers: []node.Peer{{ID: "n1", Addr: addr}}, Storage: node.MemoryStorage(), Network: network.Host("n1"),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	acquire := func(key, owner string) tenure.Grant {
		r := n.Acquire(t.Context(), tenure.AcquireRequest{Owner: owner, Asks: []tenure.Ask{{Key: key, RequestID: key, TTL: 2 * time.Second}}})[0]
		if r.Err != nil {
			t.Fatal(r.Err)
		}
		return r.Grant
	}
	before := acquire("f/before", "r1/a")
	c, err := client.Dial(client.Config{Addrs: []string{addr}, Follow: "f/", Network: network.Host("c")})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	await := func(what, key string, is func(tenure.Ownership) bool) {
		t.Helper()
		for end := time.Now().Add(time.Minute); !is(c.Owner(key)); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%s: %+v", what, c.Owner(key))
			}
		}
	}
	await("a key of before", "f/before", func(o tenure.Ownership) bool {
		return o.Owner == "r1/a" && o.Held && o.Epoch == before.Record.Epoch && o.Age >= 0
	})
	g := acquire("f/new", "r2/b")
	await("a new key", "f/new", func(o tenure.Ownership) bool { return o.Owner == "r2/b" })
	n.Release(t.Context(), tenure.ReleaseRequest{Owner: "r2/b", Endings: []tenure.Ending{{Key: "f/new", Epoch: g.Record.Epoch}}})
	await("a key that is released", "f/new", func(o tenure.Ownership) bool { return !o.Held && o.Owner == "" && o.Epoch == g.Record.Epoch })
	await("an owner that renews nothing", "f/before", func(o tenure.Ownership) bool { return o.Held && o.Expired })
	lateWatch(t, c, func() { acquire("f/later", "r3/c") })
	if o := c.Owner("g"); o.Age >= 0 {
		t.Errorf("a key that is not followed: %+v", o)
	}
	if err := n.Close(); err != nil {
		t.Error(err)
	}
	await("after the node has gone", "f/before", func(o tenure.Ownership) bool { return o.Held && o.Age > 1100*time.Millisecond })
}

// lateWatch checks that who begins a watch which others have already hears of what
// had expired before, and that a Next whose context ends loses nothing.
func lateWatch(t *testing.T, c *client.Client, change func()) {
	w, err := c.Watch(tenure.WatchOptions{Prefix: "f/", Expiry: "f/"})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	if e, err := w.Next(t.Context()); err != nil || e.Kind != tenure.EventExpired || e.Record.Key != "f/before" {
		t.Errorf("the first event is %+v, %v", e, err)
	}
	short, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if e, err := w.Next(short); err == nil {
		t.Errorf("without a change there is %+v", e)
	}
	change()
	if e, err := w.Next(t.Context()); err != nil || e.Kind != tenure.EventGranted || e.Record.Key != "f/later" {
		t.Errorf("after the change there is %+v, %v", e, err)
	}
}
