package node

import (
	"crypto/rand"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/wire"
)

// alone returns a node that is a cluster by itself.
func alone(t *testing.T) *Node {
	t.Helper()
	addr := freeport.For(t)
	n, err := Open(t.Context(), Config{ID: "n1", Listen: addr, Peers: []Peer{{ID: "n1", Addr: addr}}, Storage: MemoryStorage()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return n
}

// Goal: who begins to follow, and who was too slow, hears of the tenures that are
// judged expired; but not of one that another has followed, since it may never hear
// that the judgement is over.
func TestJudgementsForThoseWhoComeLate(t *testing.T) {
	t.Parallel()
	n := alone(t)
	judged := make(map[string]tenure.Event)
	for _, key := range []string{"stands", "over"} {
		r := n.Acquire(t.Context(), tenure.AcquireRequest{Owner: "r1/a", Asks: []tenure.Ask{{Key: key, RequestID: "1", TTL: time.Minute}}})[0]
		if r.Err != nil {
			t.Fatal(r.Err)
		}
		judged[key] = tenure.Event{Kind: tenure.EventExpired, Record: r.Grant.Record}
	}
	over := judged["over"].Record
	n.Release(t.Context(), tenure.ReleaseRequest{Owner: over.Owner, Endings: []tenure.Ending{{Key: over.Key, Epoch: over.Epoch}}})
	n.Acquire(t.Context(), tenure.AcquireRequest{Owner: "r1/a", Asks: []tenure.Ask{{Key: over.Key, RequestID: "2", TTL: time.Minute}}})

	w, err := n.Watch(tenure.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	f := &feed{node: n, watch: w, judged: make(map[string]tenure.Event), first: 5}
	stale := judged["over"]
	f.take(&stale)
	if len(f.fresh) != 0 {
		t.Errorf("told of a tenure that is over: %+v", f.fresh)
	}
	f.judged = judged // taken in before the one was over
	read := func(answer []byte) (wire.Followed, []tenure.Event) {
		t.Helper()
		followed, err := wire.DecodeFollowed(answer)
		if err != nil {
			t.Fatal(err)
		}
		events, left, err := wire.DecodeEvents(nil, followed.Blocks)
		if err != nil || len(left) > 0 {
			t.Fatalf("%d bytes are left: %v", len(left), err)
		}
		return followed, events
	}
	if begun, events := read(f.begin()); len(events) != 1 || events[0] != judged["stands"] || begun.Age < 0 {
		t.Errorf("begun with %+v, %+v", begun, events)
	}
	answer, err := f.next(t.Context(), 2)
	if err != nil {
		t.Fatal(err)
	}
	if _, events := read(answer); len(events) != 2 || events[0].Kind != tenure.EventMissed || events[1] != judged["stands"] {
		t.Errorf("behind by some blocks: %+v", events)
	}
}

// Goal: what feeds keep for clients that are behind has a bound however many there are.
func TestFeedsShareTheirMemory(t *testing.T) {
	n := &Node{}
	n.feeds.count.Store(64)
	f := &feed{node: n}
	for range 100 {
		f.fresh = append(f.fresh, tenure.Event{Record: tenure.Record{Key: strings.Repeat("k", 10_000)}})
		f.seal()
	}
	if f.bytes > feedBytes/64 || f.bytes < feedBytes/128 || f.first == 0 {
		t.Errorf("one of 64 feeds keeps %d bytes in %d blocks", f.bytes, len(f.blocks))
	}
}

// Goal: a client that is about to ask again misses nothing of the last entries, however many
// watches there are.
func TestFollowedFeedKeepsItsNews(t *testing.T) {
	n := &Node{cfg: Config{Clock: tenure.MonotonicClock()}}
	n.feeds.count.Store(mostFeeds)
	for _, served := range []bool{true, false} {
		f := &feed{node: n, served: served, asked: n.cfg.Clock.Now()}
		for range 3 {
			for range 300 {
				f.fresh = append(f.fresh, tenure.Event{Record: tenure.Record{Key: rand.Text() + rand.Text()}})
			}
			f.seal()
		}
		if kept := f.first == 0; kept != served {
			t.Errorf("somebody follows: %t; %d of 3 blocks are there", served, len(f.blocks))
		}
	}
}

// Goal: whoever begins all the watches that there may be, each of what has changed since
// another log entry, and asks for none of it, takes little memory.
func TestWatchesThatNobodyReads(t *testing.T) {
	const sample, keys = 256, 2000
	n := alone(t)
	grant := func(name string, count int) {
		asks := make([]tenure.Ask, count)
		for i := range asks {
			asks[i] = tenure.Ask{Key: fmt.Sprint(name, i), RequestID: "1", TTL: time.Minute}
		}
		for _, r := range n.Acquire(t.Context(), tenure.AcquireRequest{Owner: "r1/a", Asks: asks}) {
			if r.Err != nil {
				t.Fatal(r.Err)
			}
		}
	}
	for i := range sample { // a log entry each
		grant(fmt.Sprint("one-", i, "/"), 1)
	}
	grant("many-", keys)
	heap := func() int {
		runtime.GC()
		runtime.GC() // the first leaves what is in pools
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	n.feeds.count.Store(mostFeeds) // until the first is opened, which counts them
	before := heap()
	for i := range sample {
		o := tenure.WatchOptions{Resume: true, After: uint64(i)}
		if _, err := n.feeds.join(n, o); err != nil {
			t.Fatal(err)
		}
		n.feeds.count.Store(mostFeeds)
	}
	for _, f := range n.feeds.open {
		for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(time.Millisecond) {
			f.mu.Lock()
			newest := f.newest
			f.mu.Unlock()
			if newest == n.ring.Newest() {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("a watch has read up to entry %d of %d", newest, n.ring.Newest())
			}
		}
	}
	if all := (heap() - before) / sample * mostFeeds; all > 4*feedBytes {
		t.Errorf("the %d watches that clients may begin take %d MB", mostFeeds, all>>20)
	} else {
		t.Logf("the %d watches that clients may begin take %d MB", mostFeeds, all>>20)
	}
}

// Goal: whoever begins watches and asks for none of them again takes neither all
// memory nor the place of those who watch.
func TestFeedsMakeRoom(t *testing.T) {
	t.Parallel()
	n := alone(t)
	join := func(key string) error {
		_, err := n.feeds.join(n, tenure.WatchOptions{Key: key})
		return err
	}
	if err := join("asked for"); err != nil {
		t.Fatal(err)
	}
	asked := n.feeds.open[tenure.WatchOptions{Key: "asked for"}]
	asked.enter()
	for i := range 2 * mostFeeds {
		if err := join(fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
	}
	if len(n.feeds.open) != mostFeeds || n.feeds.open[asked.options] != asked {
		t.Errorf("there are %d feeds, and the one that is asked for is %p", len(n.feeds.open), n.feeds.open[asked.options])
	}
	for _, f := range n.feeds.open {
		f.enter()
	}
	if err := join("one more"); !errors.Is(err, tenure.ErrUnavailable) {
		t.Errorf("when all are asked for, one more gets %v", err)
	}
	if _, err := n.Watch(tenure.WatchOptions{Prefix: strings.Repeat("k", tenure.MaxKeyBytes+1)}); !errors.Is(err, tenure.ErrInvalid) {
		t.Errorf("a prefix that no key can have: %v", err)
	}
}

// Goal: whoever begins watches that judge tenures, and asks for none of them again, does
// not have the node remember each tenure any number of times.
func TestFeedsJudgeABoundedNumber(t *testing.T) {
	t.Parallel()
	n := alone(t)
	asks := make([]tenure.Ask, 1000)
	for i := range asks {
		asks[i] = tenure.Ask{Key: fmt.Sprint("k", i), RequestID: "1", TTL: time.Minute}
	}
	if r := n.Acquire(t.Context(), tenure.AcquireRequest{Owner: "r1/a", Asks: asks})[0]; r.Err != nil {
		t.Fatal(r.Err)
	}
	join := func(after int) error {
		_, err := n.feeds.join(n, tenure.WatchOptions{Expiry: "k", Resume: true, After: uint64(after)})
		return err
	}
	began := time.Now()
	for i := range 2 * leastJudged / len(asks) {
		if err := join(i); err != nil && !errors.Is(err, tenure.ErrUnavailable) {
			t.Fatal(err)
		}
	}
	first := n.feeds.open[tenure.WatchOptions{Expiry: "k", Resume: true}]
	if first == nil && time.Since(began) < followTime { // on a busy host they may have rested meanwhile
		t.Error("one made room at once for another, which takes the node a look at all tenures")
	}
	time.Sleep(followTime + time.Millisecond)
	if err := join(-1); err != nil {
		t.Errorf("when nobody has asked for the others for a while: %v", err)
	}
	if feeds := len(n.feeds.open); feeds > leastJudged/len(asks) || feeds < 10 {
		t.Errorf("%d feeds judge %d tenures each", feeds, len(asks))
	}
}

// Goal: large watches that judge all tenures, and are asked for all the time, don't keep the
// watch of a fleet's members out.
func TestFeedOfFewHasRoom(t *testing.T) {
	t.Parallel()
	n := alone(t)
	asks := make([]tenure.Ask, 20_000)
	for i := range asks {
		asks[i] = tenure.Ask{Key: fmt.Sprint("key", i), RequestID: "1", TTL: time.Minute}
	}
	if r := n.Acquire(t.Context(), tenure.AcquireRequest{Owner: "r1/a", Asks: asks})[0]; r.Err != nil {
		t.Fatal(r.Err)
	}
	full := false
	for i := range 6 {
		o := tenure.WatchOptions{Expiry: "key", Resume: true, After: uint64(i)}
		_, err := n.feeds.join(n, o)
		if full = err != nil; !full {
			n.feeds.open[o].enter() // somebody asks for more
		}
	}
	if !full {
		t.Error("six watches judge 20,000 tenures each")
	}
	if _, err := n.feeds.join(n, tenure.WatchOptions{Prefix: "fleet/", Expiry: "fleet/m/"}); err != nil {
		t.Errorf("a fleet's watch: %v", err)
	}
}
