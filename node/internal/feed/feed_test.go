package feed

import (
	"crypto/rand"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/machine"
	"example.com/tenure/internal/watch"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/lifetime"
)

// upToDate is the freshness of a leader.
type upToDate struct{}

func (upToDate) Age() time.Duration { return 0 }
func (upToDate) JustCaughtUp() bool { return false }

// newServer returns a server for the state machine of a new cluster.
func newServer(t *testing.T) *Server {
	t.Helper()
	life := lifetime.New(func(err error) { t.Error(err) })
	t.Cleanup(life.Wait)
	t.Cleanup(life.Close)
	clock := tenure.MonotonicClock()
	ring := watch.NewRing(watch.DefaultSize)
	unknown := func(_, _ uint64) (time.Duration, bool) { return 0, false }
	m := machine.New(machine.Config{Clock: clock, StoredAt: unknown, Fail: life.Fail, Ring: ring})
	s := NewServer(life, clock, m, ring, upToDate{})
	apply(t, s, fsm.Command{Kind: fsm.Cluster, Settings: fsm.Settings{ClusterID: identity.NewToken(), LargestTTL: time.Minute, Version: fsm.NewestVersion()}})
	return s
}

// apply applies one log entry.
func apply(t *testing.T, s *Server, commands ...fsm.Command) {
	t.Helper()
	entry, err := fsm.AppendEntry(nil, commands)
	if err != nil {
		t.Fatal(err)
	}
	s.machine.Apply(machine.Entry{Index: s.machine.Applied() + 1, Term: 1, Data: entry})
}

func acquire(key, requestID string) fsm.Command {
	return fsm.Command{Kind: fsm.Acquire, Key: key, Owner: "r1/a", RequestID: requestID, TTL: time.Minute}
}

// grant grants count keys with a prefix, in entries of up to 2,000.
func grant(t *testing.T, s *Server, prefix string, count int) {
	t.Helper()
	commands := make([]fsm.Command, count)
	for i := range commands {
		commands[i] = acquire(fmt.Sprint(prefix, i), "1")
	}
	_, before := s.machine.Len()
	for entry := range slices.Chunk(commands, 2000) {
		apply(t, s, entry...)
	}
	if _, held := s.machine.Len(); held != before+count {
		t.Fatalf("%d of %d keys were granted", held-before, count)
	}
}

// Goal: who begins to follow, and who was too slow, hears of the tenures that are
// judged expired; but not of one that another has followed, since it may never hear
// that the judgement is over.
func TestJudgementsForThoseWhoComeLate(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	judged := make(map[string]tenure.Event)
	for _, key := range []string{"stands", "over"} {
		apply(t, s, acquire(key, "1"))
		judged[key] = tenure.Event{Kind: tenure.EventExpired, Record: s.machine.View(key).Record}
	}
	over := judged["over"].Record
	apply(t, s, fsm.Command{Kind: fsm.Release, Key: over.Key, Owner: over.Owner, Epoch: over.Epoch})
	apply(t, s, acquire(over.Key, "2"))

	w, err := s.Watch(tenure.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	f := &feed{server: s, watch: w, judged: make(map[string]tenure.Event), first: 5}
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
	s := &Server{}
	s.count.Store(64)
	f := &feed{server: s}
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
	s := &Server{clock: tenure.MonotonicClock()}
	s.count.Store(mostFeeds)
	for _, served := range []bool{true, false} {
		f := &feed{server: s, served: served, asked: s.clock.Now()}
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
	s := newServer(t)
	for i := range sample { // a log entry each
		grant(t, s, fmt.Sprint("one-", i, "/"), 1)
	}
	grant(t, s, "many-", keys)
	heap := func() int {
		runtime.GC()
		runtime.GC() // the first leaves what is in pools
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	s.count.Store(mostFeeds) // until the first is opened, which counts them
	before := heap()
	for i := range sample {
		o := tenure.WatchOptions{Resume: true, After: uint64(i)}
		if _, err := s.join(o); err != nil {
			t.Fatal(err)
		}
		s.count.Store(mostFeeds)
	}
	for _, f := range s.open {
		for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(time.Millisecond) {
			f.mu.Lock()
			newest := f.newest
			f.mu.Unlock()
			if newest == s.ring.Newest() {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("a watch has read up to entry %d of %d", newest, s.ring.Newest())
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
	s := newServer(t)
	join := func(key string) error {
		_, err := s.join(tenure.WatchOptions{Key: key})
		return err
	}
	if err := join("asked for"); err != nil {
		t.Fatal(err)
	}
	asked := s.open[tenure.WatchOptions{Key: "asked for"}]
	asked.enter()
	for i := range 2 * mostFeeds {
		if err := join(fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
	}
	if len(s.open) != mostFeeds || s.open[asked.options] != asked {
		t.Errorf("there are %d feeds, and the one that is asked for is %p", len(s.open), s.open[asked.options])
	}
	for _, f := range s.open {
		f.enter()
	}
	if err := join("one more"); !errors.Is(err, tenure.ErrUnavailable) {
		t.Errorf("when all are asked for, one more gets %v", err)
	}
	if _, err := s.Watch(tenure.WatchOptions{Prefix: strings.Repeat("k", tenure.MaxKeyBytes+1)}); !errors.Is(err, tenure.ErrInvalid) {
		t.Errorf("a prefix that no key can have: %v", err)
	}
}

// Goal: whoever begins watches that judge tenures, and asks for none of them again, does
// not have the node remember each tenure any number of times.
func TestFeedsJudgeABoundedNumber(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	const keys = 1000
	grant(t, s, "k", keys)
	join := func(after int) error {
		_, err := s.join(tenure.WatchOptions{Expiry: "k", Resume: true, After: uint64(after)})
		return err
	}
	began := time.Now()
	for i := range 2 * leastJudged / keys {
		if err := join(i); err != nil && !errors.Is(err, tenure.ErrUnavailable) {
			t.Fatal(err)
		}
	}
	first := s.open[tenure.WatchOptions{Expiry: "k", Resume: true}]
	if first == nil && time.Since(began) < followTime { // on a busy host they may have rested meanwhile
		t.Error("one made room at once for another, which takes the node a look at all tenures")
	}
	time.Sleep(followTime + time.Millisecond)
	if err := join(-1); err != nil {
		t.Errorf("when nobody has asked for the others for a while: %v", err)
	}
	if feeds := len(s.open); feeds > leastJudged/keys || feeds < 10 {
		t.Errorf("%d feeds judge %d tenures each", feeds, keys)
	}
}

// Goal: large watches that judge all tenures, and are asked for all the time, don't keep the
// watch of a fleet's members out.
func TestFeedOfFewHasRoom(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	grant(t, s, "key", 20_000)
	full := false
	for i := range 6 {
		o := tenure.WatchOptions{Expiry: "key", Resume: true, After: uint64(i)}
		_, err := s.join(o)
		if full = err != nil; !full {
			s.open[o].enter() // somebody asks for more
		}
	}
	if !full {
		t.Error("six watches judge 20,000 tenures each")
	}
	if _, err := s.join(tenure.WatchOptions{Prefix: "fleet/", Expiry: "fleet/m/"}); err != nil {
		t.Errorf("a fleet's watch: %v", err)
	}
}

func TestIdleWatchesRespondTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &feed{server: newServer(t)}
		for _, pause := range []time.Duration{0, followTime / 3, followTime - time.Millisecond} {
			time.Sleep(pause)
			began := time.Now()
			f.await(t.Context(), nil, 0)
			if waited := time.Since(began); waited != followTime-pause {
				t.Errorf("%v after the last response, a watch waited for %v", pause, waited)
			}
		}
	})
}
