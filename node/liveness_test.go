package node_test

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"example.com/tenure/internal/longtest"
	"example.com/tenure/jepsen-lite/virtual"
	"example.com/tenure/node"
)

var (
	firstLossSeed = flag.Uint64("loss-seed", 1, "the first seed of TestMajorityKeepsGranting")
	lossSeeds     = flag.Uint64("loss-seeds", longtest.Draws[uint64](40, 8), "the number of seeds in TestMajorityKeepsGranting")
)

// TestMajorityKeepsGranting checks that a bare majority grants a key soon after any single fault. It
// plays each drawn catch-up twice. The first play has no fault, and measures the catch-up. The second
// injects a fault at one of the passages that the first has seen.
func TestMajorityKeepsGranting(t *testing.T) {
	var played, injected int
	for seed := *firstLossSeed; seed < *firstLossSeed+*lossSeeds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			c := drawCatchUp(rng)
			control := c.play(t, messageFault{})
			f := drawMessageFault(rng, c, control.seen)
			faulty := c.play(t, f)
			played++
			if faulty.injected {
				injected++
			}
			if limit := f.allowance() + control.pause; faulty.pause > limit {
				t.Errorf("grants resumed %v after the fault, want at most %v\n%+v\n%+v\nreplay with -loss-seed %d -loss-seeds 1",
					faulty.pause, limit, c, f, seed)
			}
		})
	}
	if injected < played*3/4 {
		t.Errorf("inconclusive: only %d of %d faults were injected", injected, played)
	}
}

// TestMajorityKeepsGrantingAfterKnownFaults plays the faults that the sample of seeds must not miss.
func TestMajorityKeepsGrantingAfterKnownFaults(t *testing.T) {
	toLagger := func(kind messageKind, s stage) passage { return passage{"n1", lagger, kind, s} }
	bySnapshot := catchUp{voters: threeNodes, minority: []string{"n2"}, missed: missedForSnapshot, keys: 1}
	byLargeSnapshot := catchUp{voters: threeNodes, minority: []string{"n2"}, missed: missedForSnapshot, keys: 100}
	byLargeEntries := catchUp{voters: threeNodes, minority: []string{"n2"}, missed: 30, keys: 500}
	afterPatience := byLargeSnapshot
	afterPatience.minorityFailsAfter = 6500 * time.Millisecond // The follower has given up, and no election helps.
	lateLoss := func(c catchUp) catchUp {
		c.minorityFailsAfter = time.Second
		return c
	}
	for name, c := range map[string]struct {
		catchUp
		messageFault
	}{
		"reset after a snapshot":              {bySnapshot, messageFault{at: toLagger(snapshotMessage, beforeResponse), effect: reset}},
		"reset after the entries that follow": {bySnapshot, messageFault{at: toLagger(entriesMessage, beforeResponse), effect: reset, afterSnapshot: true}},
		"lost large snapshot":                 {byLargeSnapshot, messageFault{at: toLagger(snapshotMessage, beforeRequest), effect: loss}},
		"lost response to a large snapshot":   {byLargeSnapshot, messageFault{at: toLagger(snapshotMessage, beforeResponse), effect: loss}},
		"lost end of a large snapshot":        {afterPatience, messageFault{at: toLagger(snapshotMessage, withinRequest), effect: loss}},
		"lost end of large entries":           {byLargeEntries, messageFault{at: toLagger(entriesMessage, withinRequest), skip: 1, effect: loss}},
		"disk hangs under entries":            {lateLoss(byLargeEntries), messageFault{at: toLagger(entriesMessage, beforeRequest), effect: hang, disk: lagger, lasts: 62 * time.Second}},
		"disk hangs under a snapshot":         {lateLoss(bySnapshot), messageFault{at: toLagger(snapshotMessage, beforeRequest), effect: hang, disk: lagger, lasts: 62 * time.Second}},
	} {
		t.Run(name, func(t *testing.T) {
			got := c.play(t, c.messageFault)
			if !got.injected || got.pause > c.allowance() {
				t.Errorf("injected: %v; grants resumed after %v, want at most %v", got.injected, got.pause, c.allowance())
			}
		})
	}
}

const (
	lagger            = "n3"
	missedForSnapshot = 140 // entries, which is more than a threshold of 128 and its trailing entries leave
)

// A catchUp is a scenario in which the lagger returns to a cluster that n1 leads, and becomes
// necessary for the majority.
type catchUp struct {
	voters           []string
	minority         []string // the voters that fail
	minorityVanishes bool     // the minority is cut off, and not killed
	// minorityFailsAfter counts from the end of the fault. With 0, the minority fails before the lagger returns.
	minorityFailsAfter time.Duration
	missed, keys       int // the lagger has missed so many entries, with so many keys in each
	roundTrip          time.Duration
}

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func drawCatchUp(rng *rand.Rand) catchUp {
	c := catchUp{
		voters:             pick(rng, threeNodes, fiveNodes),
		minorityVanishes:   pick(rng, false, true),
		minorityFailsAfter: pick(rng, 0, 0, time.Millisecond, time.Second),
		missed:             pick(rng, 1, 40, missedForSnapshot, missedForSnapshot),
		keys:               pick(rng, 1, 1, 1, 60),
		roundTrip:          pick(rng, 0, 2*time.Millisecond, 20*time.Millisecond),
	}
	others := slices.DeleteFunc(slices.Clone(c.voters), func(id string) bool { return id == lagger })
	rng.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	c.minority = others[:len(c.voters)/2]
	return c
}

func (c catchUp) majority() []string {
	return slices.DeleteFunc(slices.Clone(c.voters), func(id string) bool { return slices.Contains(c.minority, id) })
}

type faultEffect string

const (
	loss  faultEffect = "loss"
	reset faultEffect = "reset" // of all connections between the two hosts
	hang  faultEffect = "hang"
)

// A messageFault is one fault, which a passage triggers. The zero value is no fault.
type messageFault struct {
	at            passage
	skip          int  // so many matching passages come first
	afterSnapshot bool // passages count only after a snapshot
	effect        faultEffect
	disk          string // the host whose disk hangs
	lasts         time.Duration
}

// drawMessageFault draws the kind of message first, so that rare kinds are as likely as heartbeats.
func drawMessageFault(rng *rand.Rand, c catchUp, seen map[passage]int) messageFault {
	byKind := map[messageKind][]passage{}
	for p := range seen {
		if !slices.Contains(c.minority, p.from) && !slices.Contains(c.minority, p.to) {
			byKind[p.kind] = append(byKind[p.kind], p)
		}
	}
	passages := byKind[pick(rng, slices.Sorted(maps.Keys(byKind))...)]
	slices.SortFunc(passages, func(a, b passage) int { return slices.Compare(a.fields(), b.fields()) })
	f := messageFault{at: pick(rng, passages...), effect: pick(rng, loss, reset, hang)}
	f.skip = rng.IntN(min(seen[f.at], 4))
	if f.effect == hang {
		f.disk = pick(rng, f.at.from, f.at.to, lagger)
		f.lasts = time.Duration(rng.Int64N(int64(pick(rng, 3*time.Second, 70*time.Second))))
	}
	return f
}

func (p passage) fields() []string { return []string{p.from, p.to, string(p.stage)} }

// allowance returns how much later than without the fault a key may be granted.
func (f messageFault) allowance() time.Duration {
	if f.effect == loss && f.at.kind == snapshotMessage && f.at.stage == withinRequest {
		return 10 * time.Second // The follower waits 5 s for the missing data.
	}
	return 5 * time.Second
}

// An injector counts passages, and injects its fault at most once.
type injector struct {
	messageFault
	site  *site
	disks map[string]*virtual.Disk
	ended chan struct{} // closed when the fault has ended

	mu       sync.Mutex
	armed    bool
	injected bool
	seen     map[passage]int
}

// arm turns the counting and the fault on or off, and reports whether the fault has been injected.
func (in *injector) arm(armed bool) (injected bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.armed = armed
	return in.injected
}

func (in *injector) tap(p passage) fate {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.afterSnapshot && p.kind == snapshotMessage {
		in.afterSnapshot = false
	}
	if !in.armed || in.afterSnapshot {
		return delivered
	}
	in.seen[p]++
	if p != in.at || in.seen[p] != in.skip+1 {
		return delivered
	}
	in.injected = true
	if in.effect == hang {
		heal := in.disks[in.disk].Hang()
		time.AfterFunc(in.lasts, func() {
			heal()
			close(in.ended)
		})
		return delivered
	}
	defer close(in.ended)
	return in.site.lose(p, in.effect)
}

// lose injects a loss or a reset at a passage.
func (s *site) lose(p passage, effect faultEffect) fate {
	if effect == loss {
		return vanished
	}
	s.net.Reset(p.from, p.to)
	return dropped
}

// A playResult describes one play of a catch-up.
type playResult struct {
	pause    time.Duration // from the end of all faults, or else from the lagger's return, to the next grant
	injected bool
	seen     map[passage]int
}

func (c catchUp) play(t *testing.T, f messageFault) (result playResult) {
	onSite(t, string("with "+f.effect), func(s *site) {
		in := &injector{messageFault: f, site: s, disks: s.simulateDisks(), ended: make(chan struct{}), seen: map[passage]int{}}
		withDisk := s.change
		s.change = func(host string, cfg *node.Config) {
			withDisk(host, cfg)
			cfg.SnapshotThreshold = 128
			cfg.Network = tappedNetwork{cfg.Network, host, in.tap}
		}
		s.bootstrap(c.voters...)
		s.kill(lagger)
		for range c.missed {
			s.must(s.acquireMany("n1", c.keys, time.Second))
		}
		time.Sleep(2 * time.Second) // Raft takes its snapshot.
		s.slowLinks(c.voters, c.roundTrip)
		if c.minorityFailsAfter == 0 {
			c.failMinority(s)
		}
		in.arm(true)
		s.start(lagger)
		if c.minorityFailsAfter > 0 {
			c.awaitFault(s, in)
			time.Sleep(c.minorityFailsAfter)
			c.failMinority(s)
		}
		c.awaitFault(s, in) // The fault may need an election, which only the minority's failure causes.
		if f.effect != "" && in.arm(false) {
			<-in.ended
		}
		began := time.Now()
		s.awaitGrant(within(s.T, time.Minute), c.majority())
		result = playResult{pause: time.Since(began), injected: in.arm(false), seen: in.seen}
		if result.pause >= time.Minute {
			s.Errorf("no key was granted in a minute: %+v", c)
		}
		for _, id := range c.majority() {
			s.must(s.nodes[id].Err())
		}
	})
	return result
}

func (c catchUp) failMinority(s *site) {
	if !c.minorityVanishes {
		s.kill(c.minority...)
		return
	}
	for _, id := range c.minority {
		s.cut(id, c.majority()...)
	}
}

// awaitFault keeps requesting keys until the fault has ended, or has not begun within 10 s.
func (c catchUp) awaitFault(s *site, in *injector) {
	if in.effect == "" {
		return
	}
	ctx, cancel := context.WithCancel(s.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer cancel()
	load.Go(func() {
		for ctx.Err() == nil {
			s.awaitGrant(ctx, c.majority())
			select {
			case <-ctx.Done():
			case <-time.After(time.Second):
			}
		}
	})
	select {
	case <-in.ended:
	case <-time.After(10 * time.Second):
		if in.arm(true) {
			<-in.ended
		}
	}
}

// awaitGrant requests a new key through each of the nodes, until one is granted or ctx is cancelled.
func (s *site) awaitGrant(ctx context.Context, ids []string) {
	ctx, granted := context.WithCancel(ctx)
	defer granted()
	var callers sync.WaitGroup
	for _, id := range ids {
		n, key := s.nodes[id], fmt.Sprint(id, "-", rand.Uint64())
		callers.Go(func() {
			for ctx.Err() == nil {
				if _, err := acquire(ctx, n, key, "probe", "1", time.Minute, 0); err == nil {
					granted()
					return
				}
				time.Sleep(10 * time.Millisecond)
			}
		})
	}
	callers.Wait()
}
