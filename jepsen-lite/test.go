package jepsenlite

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/rerun"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/fleet"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/report"
)

// The types of an adapter. Package fleet documents their fields and methods.
type (
	// A Fleet adapts the service under test. It has six methods.
	Fleet = fleet.Adapter
	// A Replica describes how to start one replica.
	Replica = fleet.Replica
	// A Peer describes how one replica reaches another.
	Peer = fleet.Peer
	// An Ack identifies the tenure that served a request.
	Ack = fleet.Ack
	// Values is the result of a read.
	Values = fleet.Values
	// Processes implements Start, Kill, Pause, Resume, Terminator and Watcher for local processes.
	Processes = fleet.Processes
	// A Preparer is a Fleet that creates each key before its first write.
	Preparer = fleet.Preparer
	// A Terminator is a Fleet that can stop a replica gracefully, which rollouts need.
	Terminator = fleet.Terminator
	// A Watcher is a Fleet that notices when a replica exits, so that the run can restart it.
	Watcher = fleet.Watcher
	// A Server is a lock server or a store that the run starts.
	Server = fleet.Server
	// A ContractError means that the service did not fit the Config before any fault.
	ContractError = fleet.ContractError
)

// ErrRefused marks a write that had no effect and never will.
var ErrRefused = fleet.ErrRefused

// ErrRejected marks a response that calls the request itself wrong, such as 401 or 404.
var ErrRejected = fleet.ErrRejected

// The values of [Config.Model].
const (
	ModelSet      = history.ModelSet      // Write adds its value, and Read returns all values.
	ModelRegister = history.ModelRegister // Write replaces the value, and Read returns it.
	ModelCounter  = history.ModelCounter  // Write adds 1, and Read returns the sum.
	ModelLater    = history.ModelLater    // Write schedules work, and Read returns the values whose work has run.
)

// FleetFaults returns the kinds of faults that [Config.Faults] accepts.
func FleetFaults() []string { return append(plan.KindsOf(plan.Fleet), plan.Rollout) }

// These environment variables override the [Config] in [Run].
const (
	EnvSeed     = "JEPSENLITE_SEED"     // Config.Seed
	EnvDuration = "JEPSENLITE_DURATION" // Config.Duration, such as 5m
	EnvDir      = "JEPSENLITE_DIR"      // Config.Dir
	EnvPlan     = "JEPSENLITE_PLAN"     // the plan.json of a run to replay
)

// A Config describes the service that [Run] tests. Only Fleet and TTL are required.
type Config struct {
	Fleet    Fleet
	Replicas int // 1 to 9, default 3; they are named r1, r2, ...
	Ports    int // per replica: 1 to 9, default 1

	// Keys must hold no values. The default is k1, k2 and so on, or fresh names if
	// those hold values from an earlier run.
	Keys []string
	// KeyCount is the number of default keys, default 4.
	KeyCount int

	// Model says what Write and Read do. The default is [ModelSet].
	Model string
	// Delay is how long after a Write the work of [ModelLater] is due. It must not run
	// earlier. Without any request, it must run within Available of being due or of the
	// last fault, whichever is later. It may run more than once, unless Once is set.
	Delay time.Duration
	// Once makes it a violation if a Read returns the work of [ModelLater] twice.
	// Otherwise the summary only counts such work. With Work, it applies to jobs.
	Once bool

	// Work makes the service a worker, which needs no port: Write and Read are not called. It matches
	// the lines that a replica writes to [Replica.Log] while it works, at least four times per TTL. No two
	// replicas may work at the same time, and the work must resume after each fault. A group in the
	// pattern names the key. With Once, the group is a job's ID instead, which must not appear twice.
	Work *regexp.Regexp
	// Done matches the line at the end of a job, and Work then matches the one at its start. The group of
	// both is the job's ID. Jobs on different replicas must not overlap, and need print nothing in between.
	Done *regexp.Regexp
	// LateGrants adds a scenario that delays a grant and a renewal until another replica has the lock. A job
	// must then not start. It needs Done and a lock server behind a relay, and it adds partitions to Faults.
	LateGrants bool

	// FaultCommand is a fault of your own, such as a restart of the lock server. The run calls it at least three
	// times, with a likely owner. An error, or a call that takes longer than Start, makes the verdict unknown.
	FaultCommand func(ctx context.Context, r Replica) error

	// Relays names the other servers that replicas use, as HOST:PORT. A replica that
	// dials the address in [Replica.Relays] instead gets network faults on that link.
	// The servers may hold locks, data or both. Scenarios hold writes on their way
	// there, and delay or lose the responses. The name "cluster" means a lease server.
	Relays map[string]string
	// Servers are like Relays, but the run starts each one on its own ports and in an empty directory,
	// and stops it at the end. The scenarios "server-restart" and "server-outage" kill and restart them,
	// unless Faults omits the kind "server-restart".
	Servers map[string]Server
	// NoServerRestart turns both scenarios off, as for a server that is known to forget its locks.
	NoServerRestart bool
	// RelayHost is the IP address on which all relays listen, default 127.0.0.1. For
	// replicas in containers, use this machine's address on their network. The relays
	// have no access control.
	RelayHost string

	// Init creates the cluster of a service that waits for a command such as "tenure init".
	// It is called for r1 after all replicas have started, until it returns nil.
	Init func(ctx context.Context, r Replica) error
	// Ready delays the first request until it has returned nil for each replica. Without it,
	// the replicas get 5 s after Init to join the cluster. A restarted replica gets no request
	// until Ready returns nil for it again. Those calls can be concurrent.
	Ready func(ctx context.Context, r Replica) error

	// Grace is how long a replica may run after SIGTERM before it is killed, default 10 s.
	Grace time.Duration
	// Replace makes rollouts and upgrades replace each replica with one that has a new name,
	// address and directory. The new replica is ready before the old one stops. The service must
	// treat [Replica.Peers] as seeds, and not as a fixed list of members.
	Replace bool
	// Scale, unless it is zero, adds a scenario that scales out to so many replicas and in again.
	// Like Replace, it needs a service without a fixed list of members.
	Scale int
	// Upgrade makes the run upgrade one replica after another, inject faults while the releases are
	// mixed, and roll back. Start must run the new release if [Replica.Upgraded] is set.
	Upgrade bool
	// PowerLoss makes each kill remove the unsynced data in [Replica.Dir]. The run also kills all
	// replicas twice, and then removes that in [Replica.Shared] too. It needs Linux, a Dir on a file
	// system such as ext4, and no privileges. Otherwise the verdict is unknown.
	PowerLoss bool

	// TTL is the TTL of the service's leases. It determines how long faults last.
	TTL time.Duration
	// Duration is about how long faults are injected, default 30 s. It includes the
	// aimed scenarios, which wait for takeovers and can take longer. It excludes
	// startup and the final recovery. From 30 s, a run has every scenario, whatever the TTL is.
	Duration time.Duration
	// Available limits each aimed takeover, and the time after the last fault until
	// every key accepts a write. The default is three TTLs plus 10 s.
	Available time.Duration
	// Start limits the time until every key accepts its first write, and until a
	// restarted replica listens and is ready. The default is one minute.
	Start time.Duration
	// Timeout limits one request. The default is four TTLs, within 2 s to 30 s, so
	// that a client is still waiting when a paused owner responds.
	Timeout time.Duration
	// Rate is the number of requests per second during random faults, default 100.
	// Aimed scenarios write in short bursts without a limit.
	Rate int

	// Faults restricts the kinds of faults; the default is all of [FleetFaults]. Aimed
	// scenarios use all of these kinds, and the seed selects some for random faults. If none of
	// the kinds in a list reaches the service, the verdict is unknown. The kind "command" alone
	// leaves only FaultCommand.
	Faults []string
	// Seed determines the plan. Zero selects a random seed.
	Seed uint64

	// Dir is where the run's directory is created and kept. By default the run uses a
	// temporary directory, which is kept unless the verdict is valid. With PowerLoss, that is
	// in /var/tmp unless TMPDIR is set.
	Dir string
	// UnknownSkips skips the test instead of failing it if the verdict is unknown,
	// as when a busy machine prevents a takeover.
	UnknownSkips bool
	// UnknownPasses lets a run whose verdict is unknown pass the test.
	//
	// Deprecated: Use UnknownSkips, which does not look like a pass.
	UnknownPasses bool
}

const defaultDuration = 30 * time.Second

// fill fills in the defaults, and reports what can't be.
func (c Config) fill() (Config, error) {
	c.Replicas, c.Ports, c.Rate = cmp.Or(c.Replicas, 3), cmp.Or(c.Ports, 1), cmp.Or(c.Rate, 100)
	if c.Work != nil {
		c.Keys = []string{"work"} // a plan needs one, but the lines name the real keys
	}
	if c.Keys == nil {
		if c.KeyCount < 0 || c.KeyCount > plan.MaxKeys {
			return c, invalid("KeyCount", c.KeyCount, "from 1 to %d", plan.MaxKeys)
		}
		for i := range cmp.Or(c.KeyCount, 4) {
			c.Keys = append(c.Keys, fmt.Sprint("k", i+1))
		}
	}
	c.Model = cmp.Or(c.Model, ModelSet)
	if c.Faults == nil {
		c.Faults = FleetFaults()
		if c.restartsServers() {
			c.Faults = append(c.Faults, plan.ServerRestart)
		}
	}
	c.Duration, c.Start = cmp.Or(c.Duration, defaultDuration), cmp.Or(c.Start, time.Minute)
	c.Available = cmp.Or(c.Available, 3*c.TTL+10*time.Second)
	c.Timeout = cmp.Or(c.Timeout, min(max(4*c.TTL, 2*time.Second), 30*time.Second))
	c.Seed = cmp.Or(c.Seed, 1+rand.Uint64N(1e9)) // short enough to be typed
	return c, c.validate()
}

func (c *Config) restartsServers() bool { return len(c.Servers) > 0 && !c.NoServerRestart }

// relayNames returns the names of all servers behind relays.
func (c *Config) relayNames() []string {
	return append(slices.Sorted(maps.Keys(c.Relays)), slices.Sorted(maps.Keys(c.Servers))...)
}

// environment takes what the environment says of a run whose plan is drawn.
func (c *Config) environment() (err error) {
	if text := os.Getenv(EnvSeed); text != "" {
		if c.Seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			return invalid(EnvSeed, text, "a whole number")
		}
	}
	if text := os.Getenv(EnvDuration); text != "" {
		if c.Duration, err = time.ParseDuration(text); err != nil {
			return invalid(EnvDuration, text, "a duration such as 5m")
		}
	}
	return nil
}

// validate checks what no plan has; the rest is checked with the plan.
func (c *Config) validate() error {
	_, terminates := c.Fleet.(Terminator)
	deploys := c.Replace || c.Upgrade || c.Scale != 0
	switch {
	case c.Fleet == nil:
		return invalid("Fleet", "nil", "given")
	case c.Ports < 1 || c.Ports > 9:
		return invalid("Ports", c.Ports, "from 1 to 9")
	case !slices.Contains(history.Models(), c.Model):
		return invalid("Model", c.Model, "one of %q", history.Models())
	case c.Delay < 0 || c.Delay > time.Hour || c.Delay > 0 && c.Model != ModelLater:
		return invalid("Delay", c.Delay, "from 0 to 1h with the model %q, and otherwise 0", ModelLater)
	case c.Once && c.Model != ModelLater && c.Work == nil:
		return invalid("Once", c.Once, "false without --work or Config.Work, unless the model is %q; the other models never allow a repetition", ModelLater)
	case c.Rate < 1 || c.Rate > 100_000:
		return invalid("Rate", c.Rate, "from 1 to 100000")
	case c.Timeout < time.Millisecond:
		return invalid("Timeout", c.Timeout, "at least 1ms")
	case c.Grace < 0:
		return invalid("Grace", c.Grace, "positive, or 0 for %v", fleet.DefaultGrace)
	case c.Scale != 0 && (c.Scale <= c.Replicas || c.Scale > plan.MaxNodes):
		return invalid("Scale", c.Scale, "more than the %d replicas, and at most %d", c.Replicas, plan.MaxNodes)
	case deploys && c.Replicas < 2:
		return invalid("Replicas", c.Replicas, "at least 2 to replace, scale or upgrade them")
	case deploys && !terminates:
		return invalid("Fleet", fmt.Sprintf("%T", c.Fleet), "a Terminator to replace, scale or upgrade replicas")
	case c.Start < time.Second:
		return invalid("Start", c.Start, "at least 1s")
	}
	if err := c.validateWork(); err != nil {
		return err
	}
	for _, kind := range c.Faults {
		if kind == plan.Command && c.FaultCommand == nil {
			return invalid("Faults", kind, "used with --fault-command or Config.FaultCommand")
		}
		if kind == plan.ServerRestart && !c.restartsServers() {
			return invalid("Faults", kind, "used with --server or Config.Servers, and not be turned off")
		}
		if kind != plan.Command && kind != plan.ServerRestart && !slices.Contains(FleetFaults(), plan.FleetKind(kind)) {
			return invalid("Faults", kind, "of %q", FleetFaults())
		}
	}
	for name, addr := range c.Relays {
		if c.Servers[name] != nil {
			return invalid("Relays", name, "a name that --server or Config.Servers does not use")
		}
		if _, _, err := net.SplitHostPort(addr); err != nil {
			return invalid("Relays", name+"="+addr, "NAME=HOST:PORT")
		}
	}
	return (&plan.Plan{
		Version: 2, Arena: plan.Fleet, Relays: c.relayNames(), Replicas: c.Replicas, Keys: len(c.Keys), Names: c.Keys, TTL: plan.Duration(c.TTL),
		Safety: plan.Duration(c.Duration), Available: plan.Duration(c.Available),
	}).Validate()
}

func (c *Config) validateWork() error {
	switch {
	case c.Work == nil && c.Done != nil:
		return invalid("Done", c.Done, "used with --work or Config.Work, which matches the start of a job")
	case c.LateGrants && (c.Done == nil || len(c.relayNames()) == 0 || c.Replicas < 2):
		return invalid("LateGrants", true, "used with --done or Config.Done, with at least 2 replicas, and with a lock server behind --server or a relay")
	case c.Work == nil:
	case c.Model != ModelSet:
		return invalid("Model", c.Model, "left out for a worker")
	case c.Work.MatchString(""):
		return invalid("Work", c.Work, "a pattern that needs some text of the line")
	case c.Work.NumSubexp() > 1:
		return invalid("Work", c.Work, "a pattern with at most one group; write the others as (?:...)")
	case (c.Once || c.Done != nil) && c.Work.NumSubexp() == 0:
		return invalid("Work", c.Work, `a pattern with a group for the job's ID, such as 'sent job (\d+)'`)
	case c.Done != nil && (c.Done.NumSubexp() != 1 || c.Done.MatchString("")):
		return invalid("Done", c.Done, `a pattern with some text and one group for the job's ID, such as 'finished job (\d+)'`)
	}
	return nil
}

func invalid(field string, value any, bound string, args ...any) error {
	return &tenure.InvalidError{Field: field, Value: fmt.Sprint(value), Bound: fmt.Sprintf(bound, args...)}
}

// prepare makes sure that the run can end as it should before anything starts.
func prepare(t T, c Config) (*run, error) {
	r := &run{t: t, program: t.Name(), defaultKeys: c.Keys == nil, chosenFaults: len(c.Faults) > 0}
	var err error
	if path := os.Getenv(EnvPlan); path != "" {
		if r.given, err = plan.ReadFile(path); err != nil {
			return nil, err
		}
		c = c.replaying(r.given)
	} else if err := c.environment(); err != nil {
		return nil, err
	}
	if dir := os.Getenv(EnvDir); dir != "" {
		c.Dir = dir
	}
	if r.cfg, err = c.fill(); err != nil {
		return nil, err
	}
	if err := r.fitsInto(t); err != nil {
		return nil, err
	}
	if err := r.makeFolder(); err != nil {
		return nil, err
	}
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	r.replay = fmt.Sprintf("%s=%s go test -count=1 -run %s .", EnvPlan, input.ShellQuote(filepath.Join(r.dir, PlanFile)), input.ShellQuote(pattern))
	return r, rerun.Save(r.dir, "go", "test", "-count=1", "-timeout=0", "-run", pattern, ".")
}

// fitsInto reports a test that would be over before the run is, as go test has
// it unless it is told otherwise.
func (r *run) fitsInto(t T) error {
	d, limited := t.(interface{ Deadline() (time.Time, bool) })
	if !limited {
		return nil
	}
	end, limited := d.Deadline()
	needs := r.cfg.Duration + r.cfg.Start + 3*r.cfg.Available // the last for writes, reads and what comes too late
	if r.cfg.Model == ModelLater {
		needs += 2*r.cfg.Delay + 2*r.cfg.Available
	}
	needs = max(needs, r.estimate())
	if left := time.Until(end); limited && left < needs {
		return invalid("-timeout", "with "+left.Round(time.Second).String()+" left", "of go test: at least %v more for this run", (needs - left).Round(time.Second))
	}
	return nil
}

var unsafeInNames = regexp.MustCompile(`[^A-Za-z0-9._-]+`)

// tempDir returns the parent of a temporary run, or "" for the default. Power failures need a disk,
// and /tmp is often a tmpfs.
func (c *Config) tempDir() string {
	const onDisk = "/var/tmp"
	if _, err := os.Stat(onDisk); err == nil && c.PowerLoss && os.Getenv("TMPDIR") == "" {
		return onDisk
	}
	return ""
}

func (r *run) makeFolder() (err error) {
	if r.cfg.Dir == "" {
		r.own = true
		r.dir, err = os.MkdirTemp(r.cfg.tempDir(), "jepsen-lite-")
		return err
	}
	name := unsafeInNames.ReplaceAllString(r.t.Name(), "-")
	parent := filepath.Join(r.cfg.Dir, name)
	if err := os.MkdirAll(parent, 0o755); err != nil {
		return err
	}
	if r.dir, err = os.MkdirTemp(parent, fmt.Sprintf("seed-%d-", r.cfg.Seed)); err != nil {
		return err
	}
	r.dir, err = filepath.Abs(r.dir) // a replica may run elsewhere
	return err
}

// T is the part of [testing.T] that [Run] uses.
type T interface {
	Helper()
	Name() string
	Logf(format string, args ...any)
	Errorf(format string, args ...any)
	Skipf(format string, args ...any)
}

// Run injects faults into a service and checks what its clients observed. It fails the
// test on a violation, on an unknown verdict, or if the run cannot finish. It logs the
// seed, progress under go test -v, and a report that starts with a summary and the replay
// command. Run returns after it has killed the replicas. The report is nil if the run
// produced no history.
func Run(t T, c Config) *report.Report {
	t.Helper()
	r, err := prepare(t, c)
	if err != nil {
		t.Errorf("jepsen-lite: %v", err)
		return nil
	}
	t.Logf("jepsen-lite: seed %d", r.cfg.Seed)
	// Processes that are left behind by an interrupt would be the user's.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	// Without -v the log appears only at the end, and then the summary comes first.
	var progress strings.Builder
	r.logf = func(format string, args ...any) { fmt.Fprintf(&progress, format+"\n", args...) }
	if v := flag.Lookup("test.v"); v != nil && v.Value.String() != "false" {
		r.logf = func(format string, args ...any) { t.Logf("jepsen-lite: "+format, args...) }
	}
	rep, err := r.do(ctx)
	var text strings.Builder
	if rep != nil {
		err = errors.Join(err, rep.Text(&text))
	}
	if text.Len()+progress.Len() > 0 {
		t.Logf("jepsen-lite:\n%s%s", &text, &progress)
	}
	r.end(rep, err)
	return rep
}

// RunFleet is [Run] for a program that is not a test. It runs p, or a plan generated
// from c if p is nil, in o.Dir, and ignores Config.Dir and the environment. It writes
// progress to o.Out, and returns the report without printing it. A report together
// with an error covers a run that did not finish its plan.
func RunFleet(ctx context.Context, c Config, p *plan.Plan, o Options) (*report.Report, error) {
	r := &run{given: p, program: o.Program, defaultKeys: c.Keys == nil, chosenFaults: len(c.Faults) > 0, replay: o.Replay, logf: func(format string, args ...any) { say(o.Out, format+"\n", args...) }}
	var err error
	if r.cfg, err = c.replaying(p).fill(); err != nil {
		return nil, err
	}
	if r.dir, err = filepath.Abs(o.Dir); err != nil {
		return nil, err
	}
	if _, err := os.Stat(filepath.Join(r.dir, PlanFile)); err == nil {
		return nil, fmt.Errorf("%s already holds a run: remove it or choose another directory", o.Dir)
	}
	return r.do(ctx)
}

// replaying returns c with the values that a saved plan determines, unless p is nil.
func (c Config) replaying(p *plan.Plan) Config {
	if p != nil {
		c.Seed, c.Duration, c.Available = p.Seed, time.Duration(p.Safety), time.Duration(p.Available)
		c.PowerLoss = p.PowerLoss
	}
	return c
}

// A run is one call of Run or RunFleet.
type run struct {
	t      T // nil in RunFleet
	logf   func(format string, args ...any)
	cfg    Config
	given  *plan.Plan // to be carried out again, nil if one is to be drawn
	dir    string
	own    bool   // the folder is temporary
	replay string // the shell command that runs the plan again

	program      string     // the name in the report
	defaultKeys  bool       // the user has named none, so they can be replaced
	chosenFaults bool       // the user has listed the kinds
	logging      sync.Mutex // held during logf
}

// log is logf for concurrent callers. It escapes text that comes from the service.
func (r *run) log(format string, args ...any) {
	r.logging.Lock()
	defer r.logging.Unlock()
	r.logf("%s", input.Escape(fmt.Sprintf(format, args...)))
}

// kinds returns the kinds of faults that the configuration asks for.
func (r *run) kinds() []string {
	kinds := r.cfg.Faults
	if r.cfg.Replace && !slices.Contains(kinds, plan.Rollout) {
		kinds = append(slices.Clip(kinds), plan.Rollout)
	}
	if r.cfg.PowerLoss && !slices.Contains(kinds, plan.KillHolder) && !slices.Contains(kinds, plan.Kill) {
		kinds = append(slices.Clip(kinds), plan.KillHolder)
	}
	if r.cfg.LateGrants && !slices.Contains(kinds, plan.Partition) {
		kinds = append(slices.Clip(kinds), plan.Partition)
	}
	return kinds
}

// do starts the fleet, carries the plan out and judges it. Both a report and an
// error mean that the run was judged as far as it went.
func (r *run) do(ctx context.Context) (*report.Report, error) {
	r.log("the run will take about %v, or longer if a takeover needs more than the TTL of %v", r.estimate(), r.cfg.TTL)
	a, err := fleet.Open(ctx, fleet.Config{
		Adapter: r.cfg.Fleet, Replicas: r.cfg.Replicas, Ports: r.cfg.Ports, Keys: r.cfg.Keys,
		Timeout: r.cfg.Timeout, Rate: r.cfg.Rate, Dir: r.dir, Kinds: r.kinds(), Start: r.cfg.Start, Relays: r.cfg.Relays, Servers: r.cfg.Servers,
		Model: r.cfg.Model, Delay: r.cfg.Delay, Once: r.cfg.Once, RelayHost: r.cfg.RelayHost, FreshKeys: r.defaultKeys, Init: r.cfg.Init, Ready: r.cfg.Ready, Logf: r.log,
		Grace: r.cfg.Grace, Replace: r.cfg.Replace, Scale: r.cfg.Scale, Upgrade: r.cfg.Upgrade, NeedsFault: r.chosenFaults,
		Work: r.cfg.Work, Done: r.cfg.Done, FaultCommand: r.cfg.FaultCommand, TTL: r.cfg.TTL, Available: r.cfg.Available, PowerLoss: r.cfg.PowerLoss,
	})
	if err != nil {
		return nil, fmt.Errorf("start the fleet: %w", err)
	}
	begun, err := r.carry(ctx, a)
	err = errors.Join(err, a.Close())
	if !begun {
		return nil, err
	}
	rep, judging := judge(filepath.Join(r.dir, HistoryFile), r.dir, r.program, io.Discard)
	return rep, errors.Join(err, judging)
}

// carry reports whether there is a history.
func (r *run) carry(ctx context.Context, a *fleet.Arena) (begun bool, err error) {
	p := r.plan(a)
	if err := p.WriteFile(filepath.Join(r.dir, PlanFile)); err != nil {
		return false, err
	}
	w, err := history.Create(filepath.Join(r.dir, HistoryFile))
	if err != nil {
		return false, err
	}
	subject := fmt.Sprintf("%d keys", p.Keys)
	if r.cfg.Work != nil {
		subject = "a worker"
	}
	r.logf("%d replicas, %s, TTL %v, %d aimed scenarios, then %d faults of %q in %v; plan %s",
		p.Replicas, subject, p.TTL, len(p.Aimed), len(p.Faults), p.Kinds, p.Safety, filepath.Join(r.dir, PlanFile))
	if len(p.Faults)+len(p.Aimed) == 0 && len(p.Kinds) > 0 {
		r.logf("warning: no fault fits into %v: set Duration to at least 5 TTLs", p.Safety)
	}
	for _, kind := range slices.Sorted(maps.Keys(a.Off())) {
		r.logf("fault %s is off: %s", kind, a.Off()[kind])
	}
	terms := p.Terms()
	terms.Replay = r.replay
	return true, errors.Join(a.Carry(ctx, p, w, *terms), w.Close())
}

func (r *run) plan(a *fleet.Arena) *plan.Plan {
	if r.given != nil {
		p := *r.given
		if r.defaultKeys && len(p.Names) == len(a.Keys()) {
			p.Names = a.Keys() // either run may have had fresh keys
		}
		return &p
	}
	return r.draw(a.Keys(), a.Kinds(), a.Owners(), a.Lists())
}

// draw generates the plan for a fleet with these properties.
func (r *run) draw(keys, kinds []string, owners, lists bool) *plan.Plan {
	return plan.Draw(r.cfg.Seed, plan.Options{Safety: r.cfg.Duration, Service: &plan.Service{
		Replicas: r.cfg.Replicas, Keys: keys, TTL: r.cfg.TTL, Available: r.cfg.Available,
		Can: kinds, Owners: owners, Lists: lists, Worker: r.cfg.Work != nil, Aimed: true, Relays: r.cfg.relayNames(),
		Rollout: r.chosenFaults || r.cfg.Replace || r.cfg.Duration >= defaultDuration, Upgrade: r.cfg.Upgrade, Scale: r.cfg.Scale > 0,
		PowerLoss: r.cfg.PowerLoss, Command: r.cfg.FaultCommand != nil, Jobs: r.cfg.Done != nil, LateGrants: r.cfg.LateGrants,
	}})
}

// end tells the verdict, and fails the test unless it is good.
func (r *run) end(rep *report.Report, err error) {
	t := r.t
	t.Helper()
	good := err == nil && rep.Judgement.Verdict == check.Valid
	switch {
	case err != nil && rep != nil:
		t.Errorf("jepsen-lite: the run did not finish its plan (verdict so far: %s): %v", rep.Judgement.Verdict, err)
	case err != nil:
		t.Errorf("jepsen-lite: %v", err)
	case rep.Judgement.Verdict == check.Violated:
		t.Errorf("jepsen-lite: violation: %s", reasons(rep))
	case rep.Judgement.Verdict == check.Unknown && r.cfg.UnknownSkips:
		defer t.Skipf("jepsen-lite: unknown: %s", reasons(rep))
	case rep.Judgement.Verdict == check.Unknown && !r.cfg.UnknownPasses:
		t.Errorf("jepsen-lite: unknown: %s", reasons(rep))
	}
	if r.own && good {
		if err := os.RemoveAll(r.dir); err != nil {
			t.Errorf("jepsen-lite: %v", err)
		}
		t.Logf("jepsen-lite: seed %d: verdict: valid; again: %s=%d; to keep the report, set Config.Dir", r.cfg.Seed, EnvSeed, r.cfg.Seed)
		return
	}
	verdict := "none"
	if rep != nil {
		verdict = string(rep.Judgement.Verdict)
	}
	t.Logf("jepsen-lite: seed %d: verdict: %s; the run is in %s; again: %s", r.cfg.Seed, verdict, r.dir, r.replay)
}

func reasons(rep *report.Report) string {
	return input.Escape(strings.Join(rep.Judgement.Reasons, "; "))
}
