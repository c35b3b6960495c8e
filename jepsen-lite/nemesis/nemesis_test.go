package nemesis_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

func fault(kind string, at, lasts time.Duration, targets ...string) plan.Fault {
	return plan.Fault{Kind: kind, At: plan.Duration(at), For: plan.Duration(lasts), Targets: targets}
}

// What is done to hosts by faults that overlap.
func TestProcesses(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		faults []plan.Fault
		want   []string
	}{
		"one after the other": {
			[]plan.Fault{fault(plan.Kill, s, s, "n1"), fault(plan.Pause, 3*s, s, "n1")},
			[]string{"kill n1 1s", "start n1 2s", "pause n1 3s", "resume n1 4s"},
		},
		"the leader is another name of a node": {
			[]plan.Fault{fault(plan.Kill, s, 3*s, "n1"), fault(plan.Kill, 2*s, 3*s, plan.Leader)},
			[]string{"kill n1 1s", "start n1 5s"},
		},
		"paused twice": {
			[]plan.Fault{fault(plan.Pause, s, 2*s, "n1"), fault(plan.Pause, 2*s, 3*s, plan.Leader)},
			[]string{"pause n1 1s", "resume n1 5s"},
		},
		"killed while it is paused": {
			[]plan.Fault{fault(plan.PauseHolder, s, 4*s, "r1"), fault(plan.KillHolder, 2*s, s, "r1")},
			[]string{"pause r1 1s", "kill r1 2s", "start r1 3s"},
		},
		"paused while it is down": {
			[]plan.Fault{fault(plan.KillHolder, s, 3*s, "r1"), fault(plan.PauseHolder, 2*s, 4*s, "r1")},
			[]string{"kill r1 1s", "start r1 4s"},
		},
		"paused anew after a kill": {
			[]plan.Fault{fault(plan.PauseHolder, s, 5*s, "r1"), fault(plan.KillHolder, 2*s, s, "r1"), fault(plan.PauseHolder, 4*s, s, "r1")},
			[]string{"pause r1 1s", "kill r1 2s", "start r1 3s", "pause r1 4s", "resume r1 5s"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			strike(t, newFake, c.faults, func(t *testing.T, f *fake, err error) {
				if err != nil {
					t.Fatal(err)
				}
				if !slices.Equal(f.log, c.want) {
					t.Errorf("got %q, want %q", f.log, c.want)
				}
				if took := time.Since(f.begun); took != 10*s {
					t.Errorf("it took %v", took)
				}
				healed := 0
				for _, e := range f.events {
					if e.Kind == history.Heal {
						healed++
					}
				}
				if healed != len(c.faults) || len(f.events) != 2*len(c.faults) {
					t.Errorf("%d faults were healed, in %d events", healed, len(f.events))
				}
			})
		})
	}
}

// Whoever would start a host again waits while something is done to it before it is
// killed, and then it stays down for both.
func TestKillAfter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		p := &nemesis.Processes{Hosts: f}
		restart, err := p.Take(t.Context(), &plan.Fault{Kind: plan.Kill}, []string{"n1"})
		if err != nil {
			t.Fatal(err)
		}
		restarted := make(chan error, 1)
		again, err := p.KillAfter(t.Context(), []string{"n1"}, func(ctx context.Context, host string) {
			go func() { restarted <- restart(ctx) }()
			time.Sleep(time.Second)
			_ = f.set("remove", host, nemesis.Gone)
		})
		if err = errors.Join(err, <-restarted); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if err := again(t.Context()); err != nil {
			t.Fatal(err)
		}
		if want := []string{"kill n1 0s", "remove n1 1s", "start n1 2s"}; !slices.Equal(f.log, want) {
			t.Errorf("got %q, want %q", f.log, want)
		}
	})
}

// A fault that is not there when it was taken, or still there when it was
// healed, is an error of the run that says what is wrong.
func TestProbesFail(t *testing.T) {
	for broken, want := range map[string]string{
		"kill": "running, expected gone", "start": "gone, expected running",
		"pause": "running, expected stopped", "resume": "stopped, expected running",
	} {
		t.Run(broken, func(t *testing.T) {
			kind := plan.Kill
			if broken == "pause" || broken == "resume" {
				kind = plan.Pause
			}
			lies := func() *fake { f := newFake(); f.broken = broken; return f }
			faults := []plan.Fault{fault(kind, time.Second, time.Second, "n2"), fault(kind, 9*time.Second, time.Second, "n3")}
			strike(t, lies, faults, func(t *testing.T, f *fake, err error) {
				if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), kind) {
					t.Errorf("got %v, want %q of a %s", err, want, kind)
				}
			})
		})
	}
}

// A host that does not start in time is an error, and not the end of the run.
func TestDoesNotStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		n := against(sleepy{f}, f, 10*time.Second, fault(plan.Kill, time.Second, time.Second, "n1"))
		if err := n.Strike(t.Context()); !errors.Is(err, context.DeadlineExceeded) || time.Since(f.begun) != 2*time.Second {
			t.Errorf("%v after %v", err, time.Since(f.begun))
		}
	})
}

type sleepy struct{ *fake }

func (sleepy) Start(context.Context, string) error { return context.DeadlineExceeded }

// What can't be done to these hosts is an error, too.
func TestUnable(t *testing.T) {
	for _, f := range []plan.Fault{fault(plan.Slow, 0, time.Second, "n1>n2"), fault("fire", 0, time.Second, "n1")} {
		strike(t, newFake, []plan.Fault{f}, func(t *testing.T, _ *fake, err error) {
			if err == nil || !strings.Contains(err.Error(), f.Kind) {
				t.Errorf("%s: %v", f.Kind, err)
			}
		})
	}
}

// A fault with a point strikes when its target comes there, and is healed by
// the end of the phase; one whose target never comes is none.
func TestTraps(t *testing.T) {
	trapped := func() *fake {
		f := newFake()
		f.points = map[string]time.Duration{plan.AfterWrite: time.Second, plan.Copied: 8 * time.Second}
		return f
	}
	gate, successor := fault(plan.PauseGate, time.Second, time.Second, "r1"), fault(plan.KillSuccessor, time.Second, 5*time.Second, "r2")
	vain := fault(plan.PauseGate, 2*time.Second, time.Second, "r1")
	gate.Point, successor.Point, vain.Point = plan.AfterWrite, plan.Copied, plan.BeforeAck
	strike(t, trapped, []plan.Fault{gate, successor, vain}, func(t *testing.T, f *fake, err error) {
		if err != nil {
			t.Fatal(err)
		}
		want := []string{"stop at after-write r1 2s", "pause r1 2s", "resume r1 3s", "stop at copied r2 9s", "kill r2 9s", "start r2 10s"}
		if !slices.Equal(f.log, want) || len(f.events) != 4 {
			t.Errorf("got %q with %d events, want %q", f.log, len(f.events), want)
		}
	})
}

// A process that is resumed may walk into a trap before anybody has looked
// whether it goes on.
func TestTrapAfterResume(t *testing.T) {
	gate := fault(plan.PauseGate, 0, 3*time.Second, "r1")
	gate.Point = plan.AfterWrite
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		n := against(&trapdoor{fake: f, fallen: make(chan struct{})}, f, 10*time.Second, gate, fault(plan.PauseHolder, time.Second, time.Second, "r1"))
		if err := n.Strike(t.Context()); err != nil {
			t.Fatal(err)
		}
		var done []string
		for _, line := range f.log {
			verb, _, _ := strings.Cut(line, " ")
			done = append(done, verb)
		}
		if want := []string{"pause", "resume", "stop", "pause", "resume"}; !slices.Equal(done, want) {
			t.Errorf("got %q, want %q", f.log, want)
		}
	})
}

// A trapdoor stops a process as soon as it goes on for the first time.
type trapdoor struct {
	*fake
	once   sync.Once
	fallen chan struct{}
}

func (d *trapdoor) Resume(ctx context.Context, host string) error {
	err := d.fake.Resume(ctx, host)
	d.once.Do(func() {
		err = d.set("stop", host, nemesis.Stopped)
		close(d.fallen)
	})
	return err
}

func (d *trapdoor) StopAt(context.Context, string, string) error {
	<-d.fallen
	return nil
}

// A fault of links strikes each of them, by the names that its hosts have just
// then, and is healed.
func TestLinks(t *testing.T) {
	faults := []plan.Fault{fault(plan.Partition, time.Second, time.Second, "leader>n2", "n2>leader", "n1>leader")}
	strike(t, newFake, faults, func(t *testing.T, f *fake, err error) {
		if err != nil {
			t.Fatal(err)
		}
		slices.Sort(f.log)
		if want := []string{"heal n1>n2 2s", "heal n2>n1 2s", "partition n1>n2 1s", "partition n2>n1 1s"}; !slices.Equal(f.log, want) {
			t.Errorf("got %q, want %q", f.log, want)
		}
	})
}

// An end from outside is no error, and nothing waits for a heal.
func TestEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		n := against(f, f, time.Hour, fault(plan.Kill, time.Second, 30*time.Minute, "n1"))
		if err := n.Strike(ctx); err != nil || time.Since(f.begun) != 2*time.Second {
			t.Errorf("%v after %v", err, time.Since(f.begun))
		}
	})
}

// A fake is hosts that are states in memory, and the journal of a run with
// them. What is in broken does nothing and says that all is well.
type fake struct {
	begun  time.Time
	leader string
	broken string // "kill", "start", "pause" or "resume"
	points map[string]time.Duration

	mu     sync.Mutex
	states map[string]nemesis.State
	log    []string // what was done when
	events []history.Event
	ids    uint64
}

func newFake() *fake {
	return &fake{begun: time.Now(), leader: "n1", states: map[string]nemesis.State{
		"n1": nemesis.Running, "n2": nemesis.Running, "n3": nemesis.Running, "r1": nemesis.Running, "r2": nemesis.Running,
	}}
}

func (f *fake) set(verb, host string, s nemesis.State) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.log = append(f.log, fmt.Sprintf("%s %s %v", verb, host, time.Since(f.begun)))
	if f.broken != verb {
		f.states[host] = s
	}
	return nil
}

func (f *fake) Start(_ context.Context, host string) error {
	return f.set("start", host, nemesis.Running)
}
func (f *fake) Kill(_ context.Context, host string) error { return f.set("kill", host, nemesis.Gone) }
func (f *fake) Pause(_ context.Context, host string) error {
	return f.set("pause", host, nemesis.Stopped)
}
func (f *fake) Resume(_ context.Context, host string) error {
	return f.set("resume", host, nemesis.Running)
}

func (f *fake) State(host string) (nemesis.State, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.states[host], nil
}

func (f *fake) Resolve(name string) string {
	if name == plan.Leader {
		return f.leader
	}
	return ""
}

// Strike implements nemesis.Links, of which only cuts can be had.
func (f *fake) Strike(_ context.Context, fault *plan.Fault, from, to string) (nemesis.Heal, error) {
	if fault.Kind != plan.Partition {
		return nil, errors.ErrUnsupported
	}
	link := plan.Link(from, to)
	return func(context.Context) error { return f.set("heal", link, nemesis.Gone) }, f.set(fault.Kind, link, nemesis.Gone)
}

func (f *fake) StopAt(ctx context.Context, host, point string) error {
	at, comes := f.points[point]
	if !comes {
		at = time.Hour
	}
	select {
	case <-time.After(at):
		return f.set("stop at "+point, host, nemesis.Stopped)
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (f *fake) Record(e history.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	e.T = time.Since(f.begun)
	f.events = append(f.events, e)
}

func (f *fake) NextID() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ids++
	return f.ids
}

// Hosts are fakes whose processes can stop themselves.
type hosts interface {
	nemesis.Hosts
	StopAt(ctx context.Context, host, point string) error
}

// An arena has nothing but processes to be struck.
type arena struct {
	*fake
	*nemesis.Processes
	hosts hosts
}

func (a arena) Await(ctx context.Context, f *plan.Fault, host string) nemesis.Take {
	if a.hosts.StopAt(ctx, host, f.Point) != nil {
		return nil
	}
	return a.TakeStopped(f, host)
}

func against(h hosts, f *fake, safety time.Duration, faults ...plan.Fault) *nemesis.Nemesis {
	return &nemesis.Nemesis{
		Plan:  &plan.Plan{Safety: plan.Duration(safety), Faults: faults},
		Arena: arena{f, &nemesis.Processes{Hosts: h}, h}, Links: f,
	}
}

// strike carries out faults within ten seconds, in virtual time.
func strike(t *testing.T, f func() *fake, faults []plan.Fault, then func(t *testing.T, f *fake, err error)) {
	synctest.Test(t, func(t *testing.T) {
		f := f()
		then(t, f, against(f, f, 10*time.Second, faults...).Strike(t.Context()))
	})
}
