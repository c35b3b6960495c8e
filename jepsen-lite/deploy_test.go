//go:build unix

package jepsenlite_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// A platform is a service in the test's process that logs the life of its replicas. The names
// of upgraded replicas end in "+".
type platform struct {
	inProcess
	stuck  string // a replica that ignores SIGTERM
	forget bool   // a shutdown loses the first write of each key

	up     map[string]string // by name
	events []string
	used   []string // addresses and directories
}

func newPlatform() *platform {
	return &platform{inProcess: inProcess{values: make(map[string][]uint64)}, up: make(map[string]string)}
}

func (p *platform) Start(_ context.Context, r jepsenlite.Replica) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.up[r.Name] = r.Name
	if r.Upgraded {
		p.up[r.Name] += "+"
	}
	p.events = append(p.events, "start "+p.up[r.Name])
	p.used = append(p.used, r.Listen[0], r.Advertise[0], r.Dir)
	_, err := os.Stat(r.Dir)
	return err
}

func (p *platform) Terminate(ctx context.Context, r jepsenlite.Replica) error {
	if r.Name == p.stuck {
		<-ctx.Done()
		return ctx.Err()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.events = append(p.events, "stop "+p.up[r.Name])
	delete(p.up, r.Name)
	for key, values := range p.values {
		if p.forget {
			p.values[key] = values[1:]
		}
	}
	return nil
}

func (p *platform) Kill(_ context.Context, r jepsenlite.Replica) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.up[r.Name] == "" {
		return errors.New("it has exited")
	}
	p.events = append(p.events, "kill "+p.up[r.Name])
	delete(p.up, r.Name)
	return nil
}

// deployments returns the events between the first starts and the last kills, without the
// numbers of the first replicas, whose order varies.
func (p *platform) deployments() string {
	return regexp.MustCompile(`r[1-3]\b`).ReplaceAllString(strings.Join(p.events[3:len(p.events)-3], ", "), "r")
}

func TestDeployments(t *testing.T) {
	t.Parallel()
	const restart = "stop r, start r"
	cases := map[string]struct {
		change func(*jepsenlite.Config, *platform)
		events string // a regular expression
		says   string
	}{
		"rollout": {func(*jepsenlite.Config, *platform) {}, restart + ", " + restart + ", " + restart, "rollout: 3 replicas stopped, 0 of "},
		"stuck": {
			func(c *jepsenlite.Config, p *platform) { c.Grace, p.stuck = 50*time.Millisecond, "r2" },
			"(" + restart + ", )*kill r, start r(, " + restart + ")*", "rollout: r2 had to be killed, because it still ran 50ms after SIGTERM",
		},
		"replace": {func(c *jepsenlite.Config, _ *platform) { c.Replace = true }, "start r4, stop r, start r5, stop r, start r6, stop r", "rollout: 3 replicas stopped"},
		"scale": {
			func(c *jepsenlite.Config, _ *platform) { c.Scale = 5 },
			"(" + restart + ", ){3}start r4, start r5, stop r[45], stop r[45]", "scale: 2 replicas stopped",
		},
		"upgrade": {
			func(c *jepsenlite.Config, _ *platform) { c.Upgrade = true },
			`(stop r, start r\+, ){3}(stop r\+, start r(, )?){3}`, "rollback: 3 replicas stopped",
		},
	}
	configs, services := make(map[string]jepsenlite.Config), make(map[string]*platform)
	for name, c := range cases {
		services[name] = newPlatform()
		config := toyConfig(t, services[name])
		config.TTL, config.Duration, config.Available, config.Faults = 100*time.Millisecond, time.Second, time.Minute, []string{plan.Rollout}
		c.change(&config, services[name])
		configs[name] = config
	}
	services["loss"] = newPlatform()
	services["loss"].forget = true
	loss := configs["rollout"]
	loss.Fleet = services["loss"]
	configs["loss"] = loss

	outcomes := together(t, configs)
	for name, c := range cases {
		o := outcomes[name]
		if o.report == nil || o.report.Judgement.Verdict != check.Valid || o.errs.Len() > 0 || !strings.Contains(o.logs.String(), c.says) {
			t.Errorf("%s: want a valid run with %q:\n%s%s", name, c.says, &o.logs, &o.errs)
		} else if got := services[name].deployments(); !regexp.MustCompile("^" + c.events + "$").MatchString(got) {
			t.Errorf("%s: got %s, want %s", name, got, c.events)
		}
	}
	if used := services["replace"].used; len(slices.Compact(slices.Sorted(slices.Values(used)))) != len(used) {
		t.Errorf("replacements reuse an address or a directory: %q", used)
	}
	if o := outcomes["loss"]; !strings.Contains(o.logs.String(), "lost acknowledged writes") || !strings.Contains(o.logs.String(), "was redeployed (rollout)") {
		t.Errorf("a shutdown that loses writes:\n%s%s", &o.logs, &o.errs)
	}
}

// An earlyReleaser serves reads from memory while it shuts down, until the store rejects a write.
type earlyReleaser struct {
	*platform
	stopping string
	memory   map[string][]uint64
	rejected map[string]int
	wasStale atomic.Bool
}

func (e *earlyReleaser) Terminate(ctx context.Context, r jepsenlite.Replica) error {
	e.mu.Lock()
	e.stopping = r.Name
	e.memory = maps.Clone(e.values)
	e.rejected = make(map[string]int)
	e.mu.Unlock()
	for !e.wasStale.Load() && nemesis.Sleep(ctx, time.Millisecond) {
	}
	e.mu.Lock()
	e.stopping = ""
	e.mu.Unlock()
	return e.platform.Terminate(ctx, r)
}

func (e *earlyReleaser) Write(ctx context.Context, r jepsenlite.Replica, key string, value uint64) (jepsenlite.Ack, error) {
	const inFlight = 2 // these writes of a key were sent before the signal, and a busy host delivers them after it
	e.mu.Lock()
	rejected := r.Name == e.stopping
	if rejected {
		e.rejected[key]++
	}
	if e.rejected[key] > inFlight {
		delete(e.memory, key)
	}
	e.mu.Unlock()
	if rejected {
		return jepsenlite.Ack{}, jepsenlite.ErrRefused
	}
	time.Sleep(time.Millisecond)
	return e.platform.Write(ctx, r, key, value)
}

func (e *earlyReleaser) Read(ctx context.Context, r jepsenlite.Replica, key string) (jepsenlite.Values, error) {
	const lead = 50 // more writes than can be in flight
	e.mu.Lock()
	remembered, ok := e.memory[key]
	stale := ok && r.Name == e.stopping && len(e.values[key]) > len(remembered)+lead
	e.mu.Unlock()
	if stale {
		e.wasStale.Store(true)
		return jepsenlite.Values{Values: remembered}, nil
	}
	return e.platform.Read(ctx, r, key)
}

func TestRolloutFindsAStaleReadThatAWriteWouldHide(t *testing.T) {
	t.Parallel()
	config := toyConfig(t, &earlyReleaser{platform: newPlatform()})
	config.TTL, config.Duration, config.Available, config.Faults = 100*time.Millisecond, time.Second, time.Minute, []string{plan.Rollout}
	o := together(t, map[string]jepsenlite.Config{"": config})[""]
	if !strings.Contains(o.logs.String(), "had a stale read") || !strings.Contains(o.logs.String(), "was redeployed (rollout)") {
		t.Errorf("want a stale read after a rollout:\n%s%s", &o.logs, &o.errs)
	}
}

// An overrider embeds Processes, as released adapters do, but starts no process with it.
type overrider struct {
	*jepsenlite.Processes
	jepsenlite.Fleet
}

func (o overrider) Start(ctx context.Context, r jepsenlite.Replica) error {
	return o.Fleet.Start(ctx, r)
}
func (o overrider) Kill(ctx context.Context, r jepsenlite.Replica) error { return o.Fleet.Kill(ctx, r) }
func (overrider) Pause(context.Context, jepsenlite.Replica) error        { return errors.ErrUnsupported }
func (overrider) Resume(context.Context, jepsenlite.Replica) error       { return errors.ErrUnsupported }

func TestRunWhoseFaultsAllMissIsUnknown(t *testing.T) {
	t.Parallel()
	type released struct{ jepsenlite.Fleet } // it lacks Terminate
	const ungraceful = "not tested: scenario rollout: the replicas cannot be stopped gracefully"
	configs, wants := make(map[string]jepsenlite.Config), make(map[string]string)
	for i, c := range []struct {
		fleet       jepsenlite.Fleet
		fault, says string
	}{
		{released{newPlatform()}, plan.Rollout, ungraceful},
		{overrider{Fleet: newPlatform()}, plan.Rollout, ungraceful},
		{newPlatform(), plan.Partition, "none took effect, which hides an owner that ignores a lost lock: no replica has dialed a relay"},
	} {
		config := toyConfig(t, c.fleet)
		config.TTL, config.Duration, config.Faults = 100*time.Millisecond, time.Second, []string{c.fault}
		configs[fmt.Sprint(i)], wants[fmt.Sprint(i)] = config, c.says
	}
	for name, o := range together(t, configs) {
		if !strings.Contains(o.errs.String(), "unknown: none of the requested faults reached the service") || !strings.Contains(o.logs.String(), wants[name]) {
			t.Errorf("case %s: want an unknown run with %q:\n%s%s", name, wants[name], &o.logs, &o.errs)
		}
	}
}

// A brittle platform has a replica that cannot start on the data that a kill or an upgrade has left.
type brittle struct {
	*platform
	fatal string // the format of the event that leaves such data
}

func (b brittle) Start(ctx context.Context, r jepsenlite.Replica) error {
	b.mu.Lock()
	broken := !r.Upgraded && slices.ContainsFunc(b.events, func(e string) bool { return e == fmt.Sprintf(b.fatal, r.Name) })
	b.mu.Unlock()
	if broken {
		return errors.New("unknown format")
	}
	return b.platform.Start(ctx, r)
}

func TestReplicaThatCannotStartAgainIsAViolation(t *testing.T) {
	t.Parallel()
	configs := make(map[string]jepsenlite.Config)
	for fault, fatal := range map[string]string{plan.KillHolder: "kill %s", plan.Rollout: "stop %s+"} {
		c := toyConfig(t, brittle{newPlatform(), fatal})
		c.TTL, c.Duration, c.Available = 100*time.Millisecond, time.Second, time.Minute
		c.Faults, c.Upgrade = []string{fault}, fault == plan.Rollout
		configs[fault] = c
	}
	for fault, o := range together(t, configs) {
		says := regexp.MustCompile(`(?s)VIOLATION: [^\n]*r\d did not start again \(unknown format\).*time: .*faults:   ` + fault)
		if o.report == nil || o.report.Judgement.Verdict != check.Violated || !says.MatchString(o.logs.String()) || strings.Contains(o.errs.String(), "did not finish") {
			t.Errorf("%s: want a violation:\n%s%s", fault, &o.logs, &o.errs)
		}
	}
}
