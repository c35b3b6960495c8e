package client_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/wire"
	"example.com/tenure/internal/wire/wiretest"
)

// A script is a node that answers as a test says.
type script func(req *wire.Request)

func (s script) Handle(req *wire.Request) { s(req) }

// scripted returns a client of such a node, in the bubble of a test.
func scripted(t *testing.T, follow string, s script) *client.Client {
	return scriptedOf(t, follow, func() (context.Context, string) { return t.Context(), "c" }, s)
}

// scriptedOf is scripted for a node that belongs to a cluster until a context ends.
func scriptedOf(t *testing.T, follow string, cluster func() (context.Context, string), s script) *client.Client {
	network := wiretest.NewNet()
	serveScript(t, network, "n1", cluster, s)
	return dial(t, network, follow, "n1:1")
}

// scriptedNodes returns a client of several such nodes, one a host, and their network.
func scriptedNodes(t *testing.T, hosts []string, s func(host string, req *wire.Request)) (*client.Client, *wiretest.Net) {
	network := wiretest.NewNet()
	var addrs []string
	for _, host := range hosts {
		serveScript(t, network, host, func() (context.Context, string) { return t.Context(), "c" }, func(req *wire.Request) { s(host, req) })
		addrs = append(addrs, host+":1")
	}
	return dial(t, network, "", addrs...), network
}

// dial returns a client on the host c.
func dial(t *testing.T, network *wiretest.Net, follow string, addrs ...string) *client.Client {
	c, err := client.Dial(client.Config{Addrs: addrs, Network: network.Host("c"), Follow: follow})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// serveScript starts such a node on a host, at port 1.
func serveScript(t *testing.T, network *wiretest.Net, host string, cluster func() (context.Context, string), s script) {
	l, err := network.Host(host).Listen(host + ":1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			ctx, id := cluster()
			self := wire.Hello{ClusterID: id, NodeID: host, Incarnation: "i", FormatVersion: uint64(fsm.NewestVersion())}
			peer, err := wire.ReadHello(conn)
			if err != nil {
				return
			}
			refused := wire.Check(self, peer)
			if err := wire.Answer(conn, self, refused); err != nil || refused != nil {
				conn.Close()
				continue
			}
			go func() { _ = wire.Serve(ctx, conn, wire.Config{}, s) }()
		}
	}()
}

var someGrant = tenure.Event{Kind: tenure.EventGranted, Index: 10, Record: tenure.Record{Key: "f/k", Owner: "r1/a", Epoch: 5, Held: true}}

// Goal: what a watch has told is as old as it was when the node said so, however long
// the answer was on its way or the client stood still.
func TestAgeOfALateAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		asked := 0
		c := scripted(t, "", func(req *wire.Request) {
			switch asked++; asked {
			case 1:
				req.Reply(wire.AppendFollowed(nil, &wire.Followed{ID: "w", Age: -1}))
			case 2: // answered after 300 ms, and 700 ms on its way
				late := wire.AppendFollowed(nil, &wire.Followed{ID: "w", Next: 1, Waited: 300 * time.Millisecond}, wire.AppendEvents(nil, []tenure.Event{someGrant}))
				time.AfterFunc(time.Second, func() { req.Reply(late) })
			}
		})
		w, err := c.Watch(tenure.WatchOptions{Prefix: "f/"})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		if e, err := w.Next(t.Context()); err != nil || e != someGrant {
			t.Fatalf("got %+v, %v", e, err)
		}
		go w.Next(t.Context())
		synctest.Wait()
		if age := w.Age(); age != 700*time.Millisecond {
			t.Errorf("the age is %v, want 700ms", age)
		}
	})
}

// Goal: a watch that goes on at another node says up to where it may have missed changes,
// and repeats none if that node is behind. Another cluster has indices of its own.
func TestWatchGoesOn(t *testing.T) {
	begun := func(seen uint64) []byte { return wire.AppendFollowed(nil, &wire.Followed{ID: "w", Seen: seen}) }
	told := func(indices ...uint64) []byte {
		var events []tenure.Event
		for _, index := range indices {
			events = append(events, tenure.Event{Kind: tenure.EventReleased, Index: index})
		}
		return wire.AppendFollowed(nil, &wire.Followed{ID: "w"}, wire.AppendEvents(nil, events))
	}
	for name, then := range map[string]struct {
		cluster            string
		seen, missed, next uint64
	}{
		"at a node that is behind": {"c", 90, 101, 120},
		"at one that is ahead":     {"c", 110, 110, 111},
		"in another cluster":       {"anew", 5, 5, 6},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				life, end := context.WithCancel(t.Context())
				defer end()
				cluster, answers := "c", [][]byte{begun(100), told(101), begun(then.seen), told(then.seen+1, 120)}
				c := scriptedOf(t, "", func() (context.Context, string) { return life, cluster }, func(req *wire.Request) {
					req.Reply(answers[0])
					answers = answers[1:]
				})
				w, err := c.Watch(tenure.WatchOptions{})
				if err != nil {
					t.Fatal(err)
				}
				defer w.Close()
				for i, want := range []tenure.Event{
					{Kind: tenure.EventReleased, Index: 101}, {Kind: tenure.EventMissed, Index: then.missed}, {Kind: tenure.EventReleased, Index: then.next},
				} {
					if e, err := w.Next(t.Context()); err != nil || e != want {
						t.Errorf("event %d is %v at %d, %v, want %v at %d", i+1, e.Kind, e.Index, err, want.Kind, want.Index)
					}
					if i == 0 {
						end()
						synctest.Wait()
						life, cluster = t.Context(), then.cluster
					}
				}
			})
		})
	}
}

// Goal: a change of before the listing comes after it, if the node that tells it is
// behind. Until all was told the client's copy is as old as that change may be.
func TestOwnerWhileAWatchCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		asked := 0
		c := scripted(t, "f/", func(req *wire.Request) {
			if req.Op == wire.OpList { // released since
				req.Reply(wire.AppendPage(nil, &tenure.Page{Views: []tenure.View{{Record: tenure.Record{Key: "f/k", Owner: "r1/a", Epoch: 5}}}}))
				return
			}
			switch asked++; asked {
			case 1:
				req.Reply(wire.AppendFollowed(nil, &wire.Followed{ID: "w", Seen: 9, Age: 3 * time.Second}))
			case 2:
				req.Reply(wire.AppendFollowed(nil, &wire.Followed{ID: "w", Next: 1, Age: -1}, wire.AppendEvents(nil, []tenure.Event{someGrant})))
			}
		})
		synctest.Wait()
		if o := c.Owner("f/k"); o.Owner != "r1/a" || o.Age != 3*time.Second {
			t.Errorf("got %+v, want an owner as of 3s ago", o)
		}
	})
}

// Goal: whether a tenure has expired is for the node of the watch to say, which says as
// well when it was renewed after all. The one that was listed may have judged it a
// moment earlier.
func TestOwnerThatOneNodeFoundExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := false
		c := scripted(t, "f/", func(req *wire.Request) {
			switch {
			case req.Op == wire.OpList:
				req.Reply(wire.AppendPage(nil, &tenure.Page{Views: []tenure.View{{Record: someGrant.Record, TTL: time.Second, Expired: true}}}))
			case !begun:
				begun = true
				req.Reply(wire.AppendFollowed(nil, &wire.Followed{ID: "w", Seen: 10}))
			}
		})
		synctest.Wait()
		if o := c.Owner("f/k"); o.Owner != "r1/a" || o.Expired {
			t.Errorf("got %+v, want an owner that has not expired", o)
		}
	})
}

// Goal: a client that outlives its cluster goes over to the one that was bootstrapped in
// its place, but not soon.
func TestClientOfAClusterThatIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		life, end := context.WithCancel(t.Context())
		id := "gone"
		c := scriptedOf(t, "", func() (context.Context, string) { return life, id }, func(req *wire.Request) {
			req.Reply(wire.AppendAnswer(nil, tenure.View{Record: tenure.Record{Key: id}}))
		})
		if v, err := c.Get(t.Context(), "k"); err != nil || v.Record.Key != "gone" {
			t.Fatalf("got %+v, %v", v, err)
		}
		end()
		synctest.Wait()
		life, id = t.Context(), "anew"
		start := time.Now()
		v, err := c.Get(t.Context(), "k")
		if took := time.Since(start); err != nil || v.Record.Key != "anew" || took < wire.ReplacedAfter || took > wire.ReplacedAfter+time.Second {
			t.Errorf("after %v: %+v, %v", took, v, err)
		}
	})
}

// Goal: who reads from a node that waits for a leader asks another one in time.
func TestReadFromANodeThatIsCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var first atomic.Value // the node that is asked first
		c, _ := scriptedNodes(t, []string{"n1", "n2"}, func(host string, req *wire.Request) {
			first.CompareAndSwap(nil, host)
			if first.Load() != host {
				req.Reply(wire.AppendAnswer(nil, tenure.View{}))
			}
		})
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if _, err := c.Get(ctx, "k"); err != nil {
			t.Error(err)
		}
	})
}

// Goal: a watch leaves a node that hears of no leader for a node that does. While none
// does, it stays and misses nothing.
func TestWatchOfANodeThatIsCutOff(t *testing.T) {
	t.Run("for long", func(t *testing.T) { watchCutOff(t, func(open time.Duration) time.Duration { return open }) })
	t.Run("since its start", func(t *testing.T) { watchCutOff(t, func(time.Duration) time.Duration { return -1 }) })
}

func watchCutOff(t *testing.T, age func(open time.Duration) time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		var first atomic.Value // the node of the watch
		var led atomic.Bool    // whether the other one hears of a leader
		start := time.Now()
		c, _ := scriptedNodes(t, []string{"n1", "n2"}, func(host string, req *wire.Request) {
			first.CompareAndSwap(nil, host)
			news := wire.Followed{ID: "w", Age: age(time.Since(start))}
			switch {
			case first.Load() == host:
			case led.Load():
				news.Age = 0
			default: // it has just started
				news.Age = -1
			}
			time.AfterFunc(100*time.Millisecond, func() { req.Reply(wire.AppendFollowed(nil, &news)) })
		})
		w, err := c.Watch(tenure.WatchOptions{Prefix: "f/"})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		next := func() (tenure.Event, error) {
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			return w.Next(ctx)
		}
		if e, err := next(); err == nil {
			t.Errorf("while nobody leads there is %+v", e)
		}
		led.Store(true)
		if e, err := next(); err != nil || e.Kind != tenure.EventMissed {
			t.Errorf("once another node has a leader there is %+v, %v", e, err)
		}
		if _, err := next(); err == nil || w.Age() > time.Second {
			t.Errorf("what the watch tells is %v old: %v", w.Age(), err)
		}
	})
}

// The deadline interrupts the last attempt, which says nothing about the cause.
func TestReadReportsTheCauseBeforeItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var attempts atomic.Int32
		c := scripted(t, "", func(req *wire.Request) {
			if attempts.Add(1) == 1 {
				req.Reply(wire.AppendFailure(nil, &tenure.UnavailableError{Reason: "the disk is full"}))
			}
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.List(ctx, tenure.Listing{}); err == nil || !strings.Contains(err.Error(), "the disk is full") {
			t.Errorf("got %v, want the first attempt's cause", err)
		}
	})
}
