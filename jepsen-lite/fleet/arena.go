package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/relay"
)

// A Config says which fleet is put under faults. Relays and the fields after it are optional.
type Config struct {
	Adapter  Adapter
	Replicas int               // 1 to MaxReplicas
	Ports    int               // at which each replica listens
	Keys     []string          // that clients write to
	Timeout  time.Duration     // of one request of a client
	Rate     int               // requests a second, of all clients together
	Dir      string            // for the replicas' data and logs
	Kinds    []string          // of faults that are wanted
	Start    time.Duration     // within which the fleet has to serve all keys
	Relays   map[string]string // HOST:PORT by name, of servers that replicas reach through relays
	Servers  map[string]Server // further such servers by name, which the arena starts

	Model     string        // one of [history.Models]; empty means a set
	Delay     time.Duration // until the work of [history.ModelLater] is due
	Once      bool          // that work must not run twice
	RelayHost string        // the IP address on which relays listen; empty means 127.0.0.1
	FreshKeys bool          // if Keys already hold values, use other keys instead of failing

	// Init creates the cluster. It is called for the first replica after all have started,
	// until it returns nil.
	Init func(ctx context.Context, r Replica) error
	// Ready is then called for each replica until it returns nil, and again after each restart.
	Ready func(ctx context.Context, r Replica) error

	Grace   time.Duration // between Terminate and Kill; zero means [DefaultGrace]
	Replace bool          // deployments replace replicas instead of restarting them
	Scale   int           // the number of replicas that [plan.Scale] reaches
	Upgrade bool          // Start follows [Replica.Upgraded]

	// Work makes the fleet a worker, which gets no requests. It matches the lines that a replica
	// prints while it works. Its group is the key, or with Once or Done a job's ID.
	Work      *regexp.Regexp
	Done      *regexp.Regexp // matches the end of a job, whose start Work matches
	TTL       time.Duration  // of the worker's leases
	Available time.Duration  // within which its work must resume; zero means that the plan alone says so

	// FaultCommand is the fault of [plan.Command]. It gets a likely owner, and Start limits it.
	FaultCommand func(ctx context.Context, r Replica) error

	// PowerLoss prepares for a plan with [plan.Plan.PowerLoss].
	PowerLoss bool

	// NeedsFault makes the run inconclusive unless one of Kinds reaches the service.
	NeedsFault bool

	// Logf reports the progress, and what a long wait is for. It is called concurrently.
	Logf func(format string, args ...any)
}

// DefaultGrace is the time that Docker gives a container to stop.
const DefaultGrace = 10 * time.Second

// An Arena is a fleet that runs. Its methods are for one goroutine.
type Arena struct {
	cfg      *Config
	rec      *recorder
	fleet    *supervisor
	workload workload

	stopWatchingLoad func()

	power *power // nil unless kills lose unsynced data

	kinds []string          // of faults that it can take
	off   map[string]string // those that it can't, and why
}

// newArena returns an arena without replicas.
func newArena(c Config, relays *relay.Net, newWorkload func(*supervisor) workload) *Arena {
	fleet := newSupervisor(&c, relays)
	a := &Arena{cfg: &c, rec: fleet.rec, fleet: fleet, workload: newWorkload(fleet), off: make(map[string]string)}
	fleet.beforeStart = a.workload.started
	return a
}

// stopTime is how long a replica may take to die.
const stopTime = 10 * time.Second

// Open starts a fleet, checks that its keys behave as the model says, and finds out
// what it can do. It returns a [*ContractError] if they do not. Close stops the fleet.
func Open(ctx context.Context, c Config) (*Arena, error) {
	c.Model = cmp.Or(c.Model, history.ModelSet)
	c.Grace = cmp.Or(c.Grace, DefaultGrace)
	if c.Logf == nil {
		c.Logf = func(string, ...any) {}
	}
	host := net.ParseIP(cmp.Or(c.RelayHost, "127.0.0.1"))
	if host == nil || host.IsUnspecified() {
		return nil, invalid("RelayHost", c.RelayHost, "one IP address of this machine, which the replicas can dial")
	}
	newWorkload := newRequests
	if c.Work != nil {
		newWorkload = newWorker
	}
	a := newArena(c, relay.NewAt(host), newWorkload)
	a.stopWatchingLoad = background(context.Background(), a.rec.watchLoad)
	if err := a.untilFailure(ctx, a.open); err != nil && !isConclusion(err) {
		return nil, errors.Join(err, a.Close())
	}
	return a, nil
}

// untilFailure cancels do if a replica's exit ends the run. The context outlives the call, because
// an adapter may have tied its processes to it.
func (a *Arena) untilFailure(ctx context.Context, do func(context.Context) error) error {
	if a.fleet.alive.Err() != nil {
		return context.Cause(a.fleet.alive)
	}
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(a.fleet.alive, cancel)
	err := do(ctx)
	return cmp.Or(context.Cause(a.fleet.alive), err)
}

func (a *Arena) open(ctx context.Context) error {
	if err := a.fleet.setAside(); err != nil {
		return fmt.Errorf("move the data of an earlier start: %w", err)
	}
	if err := a.fleet.startServers(ctx); err != nil {
		return err
	}
	if _, err := a.fleet.addReplicas(a.cfg.Replicas, false); err != nil {
		return err
	}
	if err := a.preparePower(); err != nil {
		return err
	}
	for _, r := range a.fleet.replicas {
		if err := a.fleet.start(ctx, r); err != nil {
			return err
		}
	}
	if err := a.fleet.formCluster(ctx); err != nil {
		return err
	}
	a.fleet.formed.Store(true)
	if err := a.workload.study(ctx); err != nil {
		return errors.Join(err, a.fleet.checkServers())
	}
	return a.explore(ctx)
}

// Keys returns the keys that clients use. See [Config.FreshKeys].
func (a *Arena) Keys() []string { return a.cfg.Keys }

// Kinds returns the kinds of faults that were wanted and that the fleet can
// take.
func (a *Arena) Kinds() []string { return a.kinds }

// Off returns those that it can't, and why.
func (a *Arena) Off() map[string]string { return a.off }

// Owners reports whether answers tell the owner who gave them, and its epoch.
func (a *Arena) Owners() bool { return a.workload.traits().owners }

// Lists reports whether the fleet can be read.
func (a *Arena) Lists() bool { return a.workload.traits().lists }

// Close kills all replicas, and stops the relays and the servers. Only what can't be killed is
// left. It returns what went wrong.
func (a *Arena) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), stopTime)
	defer cancel()
	failed := make([]error, len(a.fleet.replicas))
	var kills sync.WaitGroup
	for i, r := range a.fleet.replicas {
		kills.Go(func() {
			if err := a.fleet.kill(ctx, r); err != nil && !errors.Is(err, errors.ErrUnsupported) {
				failed[i] = fmt.Errorf("at the end: %w", err)
			}
		})
	}
	kills.Wait()
	a.fleet.fail(nil)
	exitReported := false
	for i, r := range a.fleet.replicas {
		exited := a.fleet.unwatch(r).exit != nil && failed[i] != nil
		if exited && exitReported { // Replicas that fail to start usually all fail alike.
			failed[i] = nil
		}
		exitReported = exitReported || exited
	}
	a.fleet.asking.Wait()
	a.workload.close()
	a.stopWatchingLoad()
	if a.power != nil {
		a.power.disk.Close()
	}
	err := a.fleet.relays.Close() // before the servers stop, which may wait for their clients
	for _, r := range a.fleet.servers {
		a.cfg.Servers[r.Name].Stop(serverGrace)
	}
	for _, release := range a.fleet.releases {
		release()
	}
	return errors.Join(append(failed, err)...)
}

// explore finds out what the fleet can do.
func (a *Arena) explore(ctx context.Context) error {
	if err := a.fleet.awaitReady(ctx); err != nil {
		return err
	}
	for _, kind := range a.cfg.Kinds {
		kind = plan.FleetKind(kind)
		why, err := a.can(ctx, kind)
		switch {
		case err != nil:
			return fmt.Errorf("try a %s: %w", kind, err)
		case why != "":
			a.off[kind] = why
		default:
			a.kinds = append(a.kinds, kind)
		}
	}
	return nil
}

// can returns why the fleet can't take faults of a kind, "" if it can. What is
// done to a replica is tried out on the last one.
func (a *Arena) can(ctx context.Context, kind string) (why string, err error) {
	s, last := newTarget(a), a.fleet.replicas[len(a.fleet.replicas)-1].Name
	_, terminates := a.cfg.Adapter.(Terminator)
	switch {
	case kind == plan.Rollout && (!terminates || a.off[plan.KillHolder] != ""):
		return noTerminate, nil
	case kind == plan.Rollout, kind == plan.Command, kind == plan.ServerRestart:
		return "", nil
	case kind == plan.KillHolder:
		return a.try(ctx, kind, s.Kill, s.Start, func() error { return shows(ctx, s, last, nemesis.Gone) })
	case kind == plan.PauseHolder:
		return a.try(ctx, kind, s.Pause, s.Resume, func() error { return shows(ctx, s, last, nemesis.Stopped) })
	case len(a.fleet.replicas) == 1 && len(a.cfg.Relays) == 0:
		return "a single replica has no links", nil
	case len(a.fleet.peerLinks(a.fleet.replicas)) > 0 || slices.ContainsFunc(slices.Collect(maps.Keys(a.cfg.Relays)), a.fleet.reached):
		return "", nil
	case a.cfg.Init == nil && slices.ContainsFunc(a.fleet.replicas, func(r Replica) bool { return a.fleet.relays.Dialed("", r.Name) }):
		return unidentified, nil
	}
	return "no replica has dialed a relay. Connect through {members}, {cluster} or --relay (in Go, Peer.Advertise or Replica.Relays)", nil
}

func (a *Arena) try(ctx context.Context, kind string, strike, heal func(context.Context, string) error, probe func() error) (why string, err error) {
	last := a.fleet.replicas[len(a.fleet.replicas)-1].Name
	begun := a.rec.now()
	if err := strike(ctx, last); errors.Is(err, errors.ErrUnsupported) {
		return fmt.Sprintf("the adapter does not support it: %v", err), nil
	} else if err != nil {
		return "", err
	}
	id := a.rec.id()
	s := newTarget(a)
	s.Record(history.Event{T: begun, Kind: history.Fault, F: kind, ID: id, Targets: []string{last}, Msg: trialFault})
	defer s.Record(history.Event{Kind: history.Heal, ID: id})
	if err := errors.Join(probe(), heal(ctx, last)); err != nil {
		return "", err
	}
	return "", a.fleet.awaitReady(ctx)
}

// settling is how long a replica may take to be as it was made to be.
const settling = 10 * time.Second

// shows reports a replica that does not come to do what it should.
func shows(ctx context.Context, s *target, name string, want nemesis.State) error {
	ctx, cancel := context.WithTimeout(ctx, settling)
	defer cancel()
	for {
		got, err := s.State(name)
		if err != nil || got == want {
			return err
		}
		if !nemesis.Sleep(ctx, retryWait) {
			return fmt.Errorf("%s is %v, expected %v. If it runs in a container or under a daemon, signals do not reach it: use --kill, --pause and --resume, or implement Kill, Pause and Resume", name, got, want)
		}
	}
}

// Carry carries a plan out and writes what happens to the history, whose first
// line it makes of the terms and of what the fleet can do. It ends when each
// key has taken a write and was read after all faults were healed, or when the
// time for that is over. An error says that the plan was not carried out as it
// stands, never what the fleet did wrong. It can be called once.
func (a *Arena) Carry(ctx context.Context, p *plan.Plan, out *history.Writer, terms history.Terms) error {
	if err := a.suits(p); err != nil {
		return err
	}
	terms.Off = a.off
	terms.Version = historyVersion
	terms.Started = a.rec.begun
	a.workload.describe(&terms)
	if err := a.rec.open(out, terms); err != nil {
		return err
	}
	if isConclusion(context.Cause(a.fleet.alive)) { // the run has ended at its start, so notes about faults would mislead
		return a.end(out)
	}
	a.noteUntested(p)
	first, atStart := a.fleet.replicas, make(chan []string, 1)
	go func() { atStart <- a.fleet.directLinks(first) }() // it takes seconds on a host with many sockets
	err := a.untilFailure(ctx, func(ctx context.Context) error { return a.phases(ctx, p) })
	a.workload.close()
	a.stopWatchingLoad()
	direct := append(<-atStart, a.fleet.directLinks(a.fleet.replicas)...)
	a.noteUncutLinks(direct)
	a.noteMissedFaults(direct)
	a.noteUnreadWrites()
	switch {
	case err != nil && !isConclusion(err):
		return err
	case ctx.Err() != nil:
		return fmt.Errorf("the run was cut off: %w", context.Cause(ctx))
	}
	return a.end(out)
}

// end completes the history.
func (a *Arena) end(out *history.Writer) error {
	a.workload.close()
	a.stopWatchingLoad()
	a.rec.write(history.Event{Kind: history.End})
	a.progress("checking %d operations and %d faults", out.Progress().Operations, out.Progress().Faults)
	return a.rec.failure()
}

// historyVersion is the format of a fleet's history. An older checker would excuse a held job.
const historyVersion = 9

// suits reports a plan that is not for this fleet.
func (a *Arena) suits(p *plan.Plan) error {
	if err := p.Validate(); err != nil {
		return err
	}
	restarts := len(a.cfg.Servers) > 0 && slices.Contains(a.cfg.Kinds, plan.ServerRestart)
	switch {
	case p.Arena != plan.Fleet:
		return invalid("arena", p.Arena, "%q", plan.Fleet)
	case p.Replicas != len(a.fleet.replicas):
		return invalid("replicas", p.Replicas, "those of the fleet, %d", len(a.fleet.replicas))
	case slices.Contains(p.Aimed, plan.Upgrade) && !a.cfg.Upgrade:
		return invalid("aimed", plan.Upgrade, "used with --upgrade or Config.Upgrade")
	case slices.Contains(p.Aimed, plan.Scale) && a.cfg.Scale == 0:
		return invalid("aimed", plan.Scale, "used with --scale or Config.Scale")
	case slices.Contains(p.Aimed, plan.Command) && a.cfg.FaultCommand == nil:
		return invalid("aimed", plan.Command, "used with --fault-command or Config.FaultCommand")
	case slices.Contains(p.Aimed, plan.ServerRestart) && !restarts:
		return invalid("aimed", plan.ServerRestart, "used with --server or Config.Servers, and not be turned off")
	case slices.Contains(p.Aimed, plan.ServerOutage) && !restarts:
		return invalid("aimed", plan.ServerOutage, "used with --server or Config.Servers, and not be turned off")
	case a.cfg.Done == nil && (slices.Contains(p.Aimed, plan.Waiters) || slices.Contains(p.Aimed, plan.LateGrant)):
		return invalid("aimed", plan.Waiters+" or "+plan.LateGrant, "used with --done or Config.Done")
	case a.cfg.Done == nil && slices.Contains(p.Aimed, plan.LostAcquire):
		return invalid("aimed", plan.LostAcquire, "used with --done or Config.Done")
	case p.PowerLoss != a.cfg.PowerLoss:
		return invalid("power_loss", p.PowerLoss, "that of the fleet, %t", a.cfg.PowerLoss)
	case !slices.Equal(p.Names, a.cfg.Keys):
		return invalid("keys", p.Names, "those of the fleet, %q", a.cfg.Keys)
	}
	for _, name := range p.Relays {
		if _, ok := a.cfg.Relays[name]; !ok {
			return invalid("relays", name, "one of the fleet's, %q", slices.Sorted(maps.Keys(a.cfg.Relays)))
		}
	}
	for _, kind := range p.Needs() {
		if !slices.Contains(a.kinds, kind) && a.fleet.alive.Err() == nil { // a conclusion may have ended the trial of the faults
			return invalid("kinds", kind, "one that the adapter supports, %q", a.kinds)
		}
	}
	return nil
}

func (a *Arena) phases(ctx context.Context, p *plan.Plan) error {
	defer a.fleet.asking.Wait()
	a.rec.write(history.Event{Kind: history.Phase, F: history.PhaseSafety})
	return a.workload.carry(ctx, a, p)
}

// runScenarios runs the plan's aimed scenarios, and waits until the replicas are ready again.
func (a *Arena) runScenarios(ctx context.Context, p *plan.Plan) error {
	if err := a.aim(ctx, p); err != nil {
		return fmt.Errorf("run the scenario %w", err)
	}
	a.notePower(p)
	return a.fleet.awaitReady(ctx)
}

// injectRandomFaults injects the plan's faults at their times.
func (a *Arena) injectRandomFaults(ctx context.Context, p *plan.Plan) error {
	defer background(ctx, func(ctx context.Context) {
		const interval = 10 * time.Second
		for left := time.Duration(p.Safety); left > 0 && ctx.Err() == nil; left -= interval {
			a.progress("random faults, %v left", left.Round(time.Second))
			nemesis.Sleep(ctx, interval)
		}
	})()
	n := nemesis.Nemesis{Plan: a.renamed(p), Arena: newTarget(a), Links: a.fleet.relays}
	if err := n.Strike(ctx); err != nil {
		return fmt.Errorf("inject a fault: %w", err)
	}
	return nil
}

// progress reports the step that the run has reached.
func (a *Arena) progress(format string, args ...any) {
	a.cfg.Logf("%v  %s", a.rec.now().Round(time.Second), fmt.Sprintf(format, args...))
}

// background runs f until stop is called, which waits for it.
func background(ctx context.Context, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { f(ctx) })
	return func() { cancel(); running.Wait() }
}

func invalid(field string, value any, bound string, args ...any) error {
	return &tenure.InvalidError{Field: field, Value: fmt.Sprint(value), Bound: fmt.Sprintf(bound, args...)}
}
