package durable_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

var historySeeds = flag.Int("history-seeds", 20, "schedules of TestHistoryModel")

const (
	// tickLength is the unit of the model's wall clock. That clock advances with each reading,
	// and with each sleep, because a sweep measures its own duration with the monotonic clock.
	tickLength = 250 * time.Millisecond
	retained   = 400 // ticks
)

func tick(n int64) time.Time { return time.Unix(0, n*int64(tickLength)) }

// A moment is a state that the key had, according to the model.
type moment struct {
	time           int64
	state          scenario.State
	segment        string
	acked, dropped bool
	exported       bool
}

// A past is a store in memory, and a model that follows its swaps.
type past struct {
	t       *testing.T
	mu      sync.Mutex
	heads   map[string][]byte
	objects map[string]map[string][]byte
	count   map[string]int

	clock      int64
	seal, tail uint64
	timeline   []*moment
	skewed     bool
}

// An actor is one process. It can pause or fail at one call of each operation.
type actor struct {
	*past
	store         *durable.Store
	epoch         uint64
	skew, lastNow int64
	frozen        bool // reading the clock does not advance it
	log           *durable.Log
	state         scenario.State
	restoring     bool
	writing       *moment
	saw           map[string]bool
	busy          bool

	countdown int
	fault     string
	paused    chan struct{}
	dead      bool
	late      *[]func()
}

var errInjected = fmt.Errorf("injected: %w", context.Canceled)

func (a *actor) do(call func() error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	fault := ""
	if a.countdown--; a.countdown == 0 {
		fault = a.fault
		a.count["fault "+fault]++
	}
	pause := func() {
		c := make(chan struct{})
		a.paused = c
		a.mu.Unlock()
		<-c
		a.mu.Lock()
	}
	switch a.dead = a.dead || fault == "kill"; {
	case a.dead, fault == "fail":
		return errInjected
	case fault == "late":
		*a.late = append(*a.late, func() { _ = call() })
		return errInjected
	case fault == "pause before":
		pause()
	}
	err := call()
	if fault == "pause after" {
		pause()
	} else if fault == "lost" {
		return errInjected
	}
	return err
}

func (a *actor) Head(_ context.Context, id string) (data []byte, version string, err error) {
	var d []byte
	if err = a.do(func() error {
		if d = a.heads[id]; d == nil {
			return durable.ErrAbsent
		}
		return nil
	}); err != nil {
		return nil, "", err
	}
	return d, string(d), nil
}

func (a *actor) Swap(_ context.Context, id, old string, data []byte) (string, error) {
	return string(data), a.do(func() error {
		if string(a.heads[id]) != old {
			return durable.ErrConflict
		}
		a.heads[id] = data
		if id == scenario.ID("k") {
			a.swapped(durable.PeekHead(id, data))
		}
		return nil
	})
}

func (a *actor) swapped(seal, tail uint64) {
	defer func() { a.seal, a.tail = seal, tail }()
	if tail == a.tail {
		return
	}
	if tail == 0 {
		a.timeline = nil
		return
	}
	if n := len(a.timeline) - 1; n >= 0 && strings.HasPrefix(a.timeline[n].segment, fmt.Sprintf("log-%d-", a.tail)) {
		if m := a.timeline[n]; !a.saw[m.segment] && (a.restoring && !m.acked || !a.restoring && !slices.Equal(a.state, m.state)) {
			m.dropped, a.timeline = true, a.timeline[:n]
			if m.acked || m.exported {
				a.t.Errorf("epoch %d dropped %+v", a.epoch, m)
			}
			a.count["excluded writes"]++
		}
	}
	if a.restoring || a.tail == 0 {
		a.timeline = append(a.timeline, &moment{time: a.lastNow, state: slices.Clone(a.state)})
	} else if want := a.timeline[len(a.timeline)-1].state; !slices.Equal(a.state, want) {
		a.t.Errorf("epoch %d opened %v, want %v", a.epoch, a.state, want)
	}
}

func (a *actor) Put(_ context.Context, id, name string, data []byte) error {
	m := a.writing
	return a.do(func() error {
		if a.heads[id] == nil {
			a.t.Errorf("put %s without a head", name)
		}
		if a.objects[id] == nil {
			a.objects[id] = map[string][]byte{}
		}
		a.objects[id][name] = data
		if m != nil && m.segment == "" && strings.HasPrefix(name, "log-") {
			m.segment, m.time, m.dropped = name, a.lastNow, a.tail != a.epoch
			if m.dropped {
				a.count["late writes"]++
			} else {
				a.timeline = append(a.timeline, m)
			}
		}
		return nil
	})
}

func (a *actor) Get(_ context.Context, id, name string) ([]byte, error) {
	var d []byte
	if err := a.do(func() error {
		if d = a.objects[id][name]; d == nil {
			return durable.ErrAbsent
		}
		a.saw[name] = true
		return nil
	}); err != nil {
		return nil, err
	}
	return d, nil
}

func (a *actor) Delete(_ context.Context, id string, names []string) error {
	names = slices.Clone(names)
	return a.do(func() error {
		for _, name := range names {
			delete(a.objects[id], name)
		}
		return nil
	})
}

func (a *actor) list(get func() []string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		var names []string
		if err := a.do(func() error { names = get(); return nil }); err != nil {
			yield("", err)
			return
		}
		for _, name := range names {
			if !yield(name, nil) {
				return
			}
		}
	}
}

func (a *actor) List(_ context.Context, id string) iter.Seq2[string, error] {
	return a.list(func() []string { return slices.Sorted(maps.Keys(a.objects[id])) })
}

func (a *actor) IDs(context.Context) iter.Seq2[string, error] {
	return a.list(func() []string { return slices.Sorted(maps.Keys(a.heads)) })
}

func (p *past) at(time int64) (m *moment) {
	for _, next := range p.timeline {
		if next.time <= time {
			m = next
		}
	}
	return m
}

func (p *past) note(what string) { p.mu.Lock(); p.count[what]++; p.mu.Unlock() }

// check compares an undisturbed export with the model.
func (a *actor) check(time int64) (scenario.State, bool) {
	a.frozen = true // so that the export and the model have the same cutoff
	var got scenario.State
	_, err := a.store.ExportAt(a.t.Context(), "k", durable.Point{Time: tick(time)}, got.Options())
	want, cutoff := a.at(time), a.lastNow-retained
	switch {
	case err == nil && !a.skewed && time < cutoff && want != a.at(cutoff):
		a.t.Errorf("at %d (cutoff %d): exported the expired state %v", time, cutoff, got)
	case err == nil && want != nil && slices.Equal(got, want.state):
		want.exported = true
		a.note("exports")
	case errors.Is(err, durable.ErrNotFound) && a.tail == 0:
	case errors.Is(err, durable.ErrNoHistory) && (want == nil || time < cutoff && (a.skewed || want != a.at(cutoff))):
		a.note("expired")
	case errors.Is(err, durable.ErrNoHistory) && time < cutoff && a.renamedSince(time):
		a.note("expired under its earlier bookmark")
	case errors.Is(err, durable.ErrUndecided) && a.seal > a.tail:
		a.note("undecided")
	case errors.Is(err, durable.ErrAmbiguous) && a.skewed:
		a.note("ambiguous")
	default:
		a.t.Errorf("at %d (cutoff %d): got %v, %v, want %+v", time, cutoff, got, err, want)
	}
	return got, err == nil
}

// renamedSince reports whether the state at the cutoff got its bookmark after a time. A new
// owner's checkpoint gives unchanged data a new bookmark, which the model does not follow.
func (a *actor) renamedSince(time int64) bool {
	earliest, err := a.store.Earliest(a.t.Context(), "k")
	return err == nil && earliest.Time.After(tick(time)) && !earliest.Time.After(tick(a.lastNow-retained))
}

// Owners, restores, erasures and sweeps act on one key, with pauses, failed calls and skewed
// clocks. Replay a seed with -run 'TestHistoryModel/^N$' and a large enough -history-seeds.
func TestHistoryModel(t *testing.T) {
	count := map[string]int{}
	for seed := range uint64(*historySeeds) {
		if !t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runHistory(t, seed, count) })
		}) {
			break
		}
	}
	t.Log(count)
}

func runHistory(t *testing.T, seed uint64, count map[string]int) {
	ctx, r := t.Context(), rand.New(rand.NewPCG(seed, 0))
	p := &past{t: t, heads: map[string][]byte{}, objects: map[string]map[string][]byte{}, count: count, clock: 10000, skewed: seed%4 == 3}
	var (
		actors, owners []*actor
		late           []func()
		epoch          uint64
		undo           []func(*actor)
	)
	spawn := func() *actor {
		epoch++
		a := &actor{past: p, epoch: epoch, saw: map[string]bool{}, late: &late}
		a.store = durable.New(a)
		a.store.SetClock(func() time.Time {
			p.mu.Lock()
			defer p.mu.Unlock()
			if !a.frozen {
				p.clock++
			}
			a.lastNow = p.clock + a.skew
			return tick(a.lastNow)
		})
		return a
	}
	running := func(a *actor) bool { // a timer can resume it, which synchronizes nothing
		p.mu.Lock()
		defer p.mu.Unlock()
		return a.busy && a.paused == nil
	}
	settle := func() {
		for synctest.Wait(); slices.ContainsFunc(actors, running); synctest.Wait() {
			p.mu.Lock()
			p.clock++
			p.mu.Unlock()
			time.Sleep(tickLength)
		}
	}
	start := func(a *actor, calls int, op func()) {
		a.busy, a.countdown = true, 0
		if r.IntN(3) == 0 {
			a.countdown = 1 + r.IntN(calls)
			a.fault = []string{"pause before", "pause before", "pause after", "pause after", "fail", "lost", "late", "kill"}[r.IntN(8)]
		}
		if !slices.Contains(actors, a) {
			actors = append(actors, a)
		}
		go func() {
			op()
			p.mu.Lock()
			defer p.mu.Unlock()
			a.busy = false
		}()
		settle()
	}
	resume := func(a *actor) {
		if c := a.paused; c != nil {
			a.paused = nil
			close(c)
			settle()
		}
	}
	skewed := func() *actor {
		a := spawn()
		if p.skewed && r.IntN(3) == 0 {
			a.skew = r.Int64N(200) - 100
		}
		return a
	}
	sweep := func(a *actor) error { return a.store.Sweep(ctx) }
	must(t, spawn().store.SetRetention(ctx, nil, "", retained*tickLength))
	must(t, spawn().store.SetCompression(ctx, nil, "", seed%3 == 1))

	for step := 0; step < 250 && !t.Failed(); step++ {
		p.clock += r.Int64N(6)
		var owner *actor
		if n := len(owners); n > 0 {
			if owner = owners[n-1-r.IntN(min(n, 3))*(r.IntN(4)/3)]; owner.busy {
				owner = nil
			}
		}
		switch n := r.IntN(100); {
		case n < 34 && owner != nil:
			record := fmt.Sprint("r", step)
			m := &moment{state: append(slices.Clone(owner.state), record)}
			start(owner, 2, func() {
				owner.writing = m
				if _, err := owner.log.Append(ctx, []byte(record)); err == nil {
					m.acked = true
					if m.dropped {
						t.Errorf("%s was acknowledged and dropped", record)
					}
					p.note("appends")
				}
				owner.writing = nil
			})
		case n < 48 && owner != nil:
			seq, layer := len(owner.state), r.IntN(2) == 0
			base := seq - int(owner.log.Backlog())
			if base > seq || base < 0 {
				continue
			}
			seq -= r.IntN(min(seq-base, 2) + 1)
			start(owner, 14, func() {
				err := durable.ErrCheckpointRequired
				if layer {
					err = owner.log.Extend(ctx, uint64(seq), strings.NewReader(" "+strings.Join(owner.state[base:seq], " ")))
				}
				if errors.Is(err, durable.ErrCheckpointRequired) {
					err = owner.log.Checkpoint(ctx, uint64(seq), owner.state[:seq].Snapshot())
				}
				p.note(fmt.Sprint("checkpoint ok=", err == nil))
				if err != nil && !errors.Is(err, durable.ErrBroken) {
					owners = slices.DeleteFunc(owners, func(a *actor) bool { return a == owner && layer }) // its base is unknown
				}
			})
		case n < 58:
			a := skewed()
			lease := scenario.Lease(t, a.epoch)
			start(a, 12, func() {
				var err error
				if a.log, err = a.store.Open(ctx, "k", lease, a.state.Options()); err == nil {
					owners = append(owners, a)
					p.note("opens")
				}
			})
		case n < 63:
			at := p.clock - 101 - r.Int64N(retained)
			if !p.skewed {
				at += 100
			}
			state, ok := spawn().check(at)
			if !ok {
				continue
			}
			a, first := skewed(), p.timeline[0]
			a.state, a.restoring = state, true
			lease := scenario.Lease(t, a.epoch)
			start(a, 40, func() {
				info, err := a.store.RestoreAt(ctx, "k", lease, durable.Point{Time: tick(at)})
				p.note(fmt.Sprint("restore ok=", err == nil))
				if err == nil && p.tail == a.epoch && len(p.timeline) > 1 && p.timeline[0] == first {
					want, since := p.timeline[len(p.timeline)-2].state, a.lastNow
					undo = append(undo, func(b *actor) {
						var got scenario.State
						_, err := b.store.ExportAt(ctx, "k", durable.Point{Bookmark: info.Undo}, got.Options())
						if since > b.lastNow-retained && len(p.timeline) > 0 && p.timeline[0] == first && !errors.Is(err, durable.ErrUndecided) {
							p.note("undos")
							if err != nil || !slices.Equal(got, want) {
								t.Errorf("undo gave %v, %v, want %v", got, err, want)
							}
						}
					})
				}
			})
		case n < 69:
			a := spawn()
			start(a, 16, func() { p.note(fmt.Sprint("sweep ok=", sweep(a) == nil)) })
		case n < 70 && r.IntN(3) == 0:
			a := spawn()
			lease := scenario.Lease(t, a.epoch)
			start(a, 10, func() { p.note(fmt.Sprint("erase ok=", a.store.Erase(ctx, "k", lease) == nil)) })
		case n < 72 && len(late) > 0:
			p.mu.Lock()
			late[0]()
			late = late[1:]
			p.mu.Unlock()
		case n < 74 && len(undo) > 0:
			undo[r.IntN(len(undo))](spawn())
		case n < 86:
			if actors = slices.DeleteFunc(actors, func(a *actor) bool { return !a.busy }); len(actors) > 0 {
				resume(actors[r.IntN(len(actors))])
			}
		default:
			at := p.clock - r.Int64N(retained+100)*r.Int64N(2)
			if !slices.ContainsFunc(actors, func(a *actor) bool { return a.busy && p.skewed }) {
				spawn().check(at)
			}
		}
	}
	for _, a := range slices.Clone(actors) {
		resume(a)
	}
	for _, call := range late {
		call()
	}
	if t.Failed() {
		return
	}
	a := spawn()
	must(t, errorOf(a.store.Open(ctx, "k", scenario.Lease(t, a.epoch), a.state.Options())))
	must(t, sweep(a))
	for _, m := range p.timeline {
		a.check(m.time)
		a.check(m.time - 1)
	}
	must(t, a.store.Verify(ctx, nil))
	a.frozen = true // so that no listed state expires
	var oldest durable.Point
	for point, err := range a.store.History(ctx, "k") {
		must(t, err)
		oldest = point
		got, err := exportAt(t, a.store, point)
		if err != nil || !slices.ContainsFunc(p.timeline, func(m *moment) bool { return strings.Join(m.state, " ") == got }) {
			t.Errorf("the history lists %v, which has %q and error %v", point, got, err)
		}
	}
	if earliest, err := a.store.Earliest(ctx, "k"); err != nil || earliest != oldest {
		t.Errorf("the earliest point is %v, %v, want %v", earliest, err, oldest)
	}
	stored := func(prefix string) (n int) {
		for _, objects := range p.objects {
			for name := range objects {
				// A failed checkpoint leaves its copy of the live snapshot for the next one.
				if live := p.objects[scenario.ID("k")][strings.TrimPrefix(name, "past-")]; strings.HasPrefix(name, prefix) && (prefix == "" || live == nil) {
					n++
				}
			}
		}
		return n
	}
	if seed%2 == 0 {
		p.clock += 2 * retained
		must(t, sweep(a))
		if _, ok := a.check(p.clock); !ok || stored("past-") > 0 {
			t.Errorf("%d objects outlived the retention: %v", stored("past-"), slices.Sorted(maps.Keys(p.objects[durable.AtticID("k")])))
		}
	}
	must(t, a.store.Erase(ctx, "k", scenario.Lease(t, epoch+1)))
	if n := stored(""); n > 0 {
		t.Errorf("%d objects outlived Erase: %v", n, p.objects)
	}
}
