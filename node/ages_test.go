package node_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/jepsen-lite/virtual"
	"example.com/tenure/node"
)

// A restarted node that has a snapshot and hears of no leader yet can't tell all that it was
// told. Who is restarted then has to ask it again.
func TestAgesOfWhoHasNotCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, nodes := virtual.NewNet(1), make(map[string]*node.Node)
		defer func() {
			for _, n := range nodes {
				n.Close()
			}
		}()
		var peers []node.Peer
		disks := make(map[string]node.Storage)
		for _, id := range []string{"n1", "n2", "n3"} {
			peers, disks[id] = append(peers, node.Peer{ID: id, Addr: id + ":1"}), node.MemoryStorage()
		}
		open := func(id string, patience time.Duration) *node.Node {
			n, err := node.Open(t.Context(), node.Config{
				ID: id, Listen: id + ":1", Peers: peers, Storage: disks[id], Network: network.Host(id),
				ElectionTimeout: patience, SnapshotThreshold: 100, Logger: testLogger(),
			})
			if err != nil {
				t.Fatal(err)
			}
			nodes[id] = n
			return n
		}
		for _, p := range peers {
			open(p.ID, 0)
		}
		for _, n := range nodes {
			if err := n.WaitReady(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		const ttl = tenure.DefaultLargestTTL
		for i := range 130 { // a snapshot on each node
			if _, err := acquire(t.Context(), nodes["n1"], fmt.Sprint(i), "r1", "1", ttl, 0); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(5 * time.Second)
		if _, err := acquire(t.Context(), nodes["n1"], "k", "dead", "1", ttl, 0); err != nil { // behind the snapshot
			t.Fatal(err)
		}
		time.Sleep(time.Minute)

		nodes["n3"].Close() // for good, and the holder with it
		n1 := nodes["n1"]
		for again := true; again; again = n1.Owner("k").Held { // a leader was elected in that moment
			n1.Close()
			time.Sleep(5 * time.Second)
			n1 = open("n1", 5*time.Second) // n2 is to lead
			time.Sleep(50 * time.Millisecond)
		}
		if n1.Status().Records == 0 {
			t.Fatal("n1 has no snapshot: this test shows nothing")
		}
		nodes["n2"].Close() // n1 knows from it for how long the key was held, and has yet to apply the entry
		n2 := open("n2", 0)
		for _, n := range []*node.Node{n1, n2} {
			if err := n.WaitReady(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(10 * time.Second)
		if role := n2.Status().Role; role != tenure.RoleLeader {
			t.Fatalf("n2 is a %s: this test shows nothing", role)
		}
		if told, judged := n1.Owner("k").Remaining, n2.Owner("k").Remaining; judged > told+1500*time.Millisecond {
			t.Errorf("the leader gives the dead holder's key %v, and the node that was told %v", judged, told)
		}
	})
}

// A watch at a node that was cut off for a while tells in time that a tenure has expired.
func TestExpiryIsToldAfterACut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSimulated(t, false)
		defer s.close()
		id, late := s.pair()
		w, err := s.nodes[late].Watch(tenure.WatchOptions{Prefix: "k", Expiry: "k"})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		expired := make(chan string, 100)
		go func() {
			for {
				e, err := w.Next(t.Context())
				if err != nil {
					return
				}
				if e.Kind == tenure.EventExpired {
					expired <- e.Record.Key
				}
			}
		}()
		time.Sleep(time.Second) // it has asked all others since its start
		const ttl = 20 * time.Second
		for i := range 5 {
			key := fmt.Sprint("k", i)
			heal := s.cut(late)
			if _, err := acquire(t.Context(), s.nodes[id], key, "dead", "1", ttl, 0); err != nil {
				t.Fatal(err)
			}
			granted := time.Now()
			time.Sleep(ttl / 2)
			heal()
			for told := ""; told != key; {
				select {
				case told = <-expired:
				case <-time.After(time.Minute):
					t.Fatalf("%s: nobody is told that it has expired", key)
				}
			}
			if took := time.Since(granted); took > ttl+1500*time.Millisecond {
				t.Errorf("%s: who watches at the node that was cut off hears after %v that a tenure of %v has expired", key, took, ttl)
			}
		}
	})
}

// What a leader has tried to send since a node went down says nothing of how far the log is now.
func TestRestartedNodeIsNoNewerThanItSays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSimulated(t, false)
		defer s.close()
		id, late := s.pair()
		grant := func(key, owner string, ttl time.Duration) {
			if _, err := acquire(t.Context(), s.nodes[id], key, owner, "1", ttl, 0); err != nil {
				t.Fatal(err)
			}
		}
		grant("k", "old", 5*time.Second)
		time.Sleep(time.Second)
		s.nodes[late].Close()
		time.Sleep(10 * time.Second)
		for i := range 1000 {
			grant(fmt.Sprint(strings.Repeat("x", 100), i), "r1", time.Minute)
		}
		grant("k", "new", 2*time.Minute)
		granted := time.Now()
		time.Sleep(time.Minute)
		s.net.Throttle(id, late, 100_000) // it takes a while to catch up
		n := s.open(late)
		for begun := time.Now(); time.Since(begun) < time.Minute; time.Sleep(time.Millisecond) {
			ready := n.Ready() == nil
			switch o := n.Owner("k"); {
			case o.Owner == "new" && ready:
				return
			case o.Owner != "new" && o.Age >= 0:
				t.Fatalf("%v after the key went to another: %+v; ready: %t", time.Since(granted), o, ready)
			}
		}
		t.Fatal("it never catches up")
	})
}

// A watch at a node whose link stalls again and again tells that a tenure has expired.
func TestExpiryIsToldOverALinkThatStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSimulated(t, false)
		defer s.close()
		id, late := s.pair()
		w, err := s.nodes[late].Watch(tenure.WatchOptions{Prefix: "k", Expiry: "k"})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		const ttl = 5 * time.Second
		if _, err := acquire(t.Context(), s.nodes[id], "k", "dead", "1", ttl, 0); err != nil {
			t.Fatal(err)
		}
		granted, told := time.Now(), make(chan time.Duration, 1)
		go func() {
			for e, err := w.Next(t.Context()); err == nil; e, err = w.Next(t.Context()) {
				if e.Kind == tenure.EventExpired {
					told <- time.Since(granted)
					return
				}
			}
		}()
		time.Sleep(2 * time.Second)
		for range 5 {
			heal := s.cut(late)
			time.Sleep(1500 * time.Millisecond)
			heal()
			time.Sleep(500 * time.Millisecond)
		}
		if took := <-told; took > ttl+1500*time.Millisecond {
			t.Errorf("told after %v that a tenure of %v has expired", took, ttl)
		}
	})
}

// What waited for a node while it was away doesn't make it think that it has all renewals.
func TestWhoIsBackTellsNoExpiryOfTheLiving(t *testing.T) {
	for name, strike := range map[string]func(s *simulated, id string) (heal func()){
		"cut off": (*simulated).cut,
		"frozen":  func(s *simulated, id string) func() { s.hosts[id].Freeze(); return s.hosts[id].Thaw },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSimulated(t, false)
				defer s.close()
				id, late := s.pair()
				renewFor := func(seconds int) {
					for range seconds {
						if _, err := acquire(t.Context(), s.nodes[id], "k", "living", "1", 3*time.Second, 0); err != nil {
							t.Fatal(err)
						}
						time.Sleep(time.Second)
					}
				}
				renewFor(3)
				heal := strike(s, late)
				renewFor(5)
				s.net.Throttle(id, late, 10_000) // it takes a while to catch up
				heal()
				for range 1500 {
					time.Sleep(time.Millisecond)
					if o := s.nodes[late].Owner("k"); o.Expired && o.Age < time.Second {
						t.Fatalf("of a tenure that was renewed all the time it says %+v", o)
					}
				}
				time.Sleep(5 * time.Second)
				if o := s.nodes[late].Owner("k"); o.Age > time.Second {
					t.Errorf("it never catches up: %+v", o)
				}
			})
		})
	}
}
