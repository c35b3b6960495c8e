package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/rerun"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/node"
)

// A service is a user's HTTP service, described by flags and a start command.
type service struct {
	replicas
	httpClient
	config jepsenlite.Config

	flags         []string // those that describe the service, as they were given
	plan, out     string
	runs          uint64
	jobs          int
	keep          bool
	startsCluster bool
	warnings      []string
}

// isService reports whether the arguments of run describe a user's service.
func isService(args []string) bool {
	return slices.ContainsFunc(args, func(arg string) bool {
		name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		return strings.HasPrefix(arg, "-") && (name == "write" || name == "read" || name == "work" || name == "done" || name == "server" || name == "tenure")
	}) || slices.Contains(args[:max(0, len(args)-1)], "--")
}

// runService is "jepsen-lite run FLAGS -- COMMAND".
func runService(args []string, env environment) (int, error) {
	s, err := parseService(args)
	if errors.Is(err, errUsage) {
		return 0, err
	} else if err != nil {
		return 0, fmt.Errorf("%w: %w", errUsage, err)
	}
	for _, warning := range s.warnings {
		fmt.Fprintf(env.stderr, "warning: %s\n", input.Escape(warning))
	}
	if s.runs > 1 {
		return s.soak(env), nil
	}
	var p *plan.Plan
	if s.plan != "" {
		if p, err = plan.ReadFile(s.plan); err != nil {
			return 0, err
		}
		s.config.Seed = p.Seed
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	s.fail = fail
	if s.startsCluster {
		addr, stop, err := startCluster(ctx, s.config.TTL)
		if err != nil {
			return 0, fmt.Errorf("start the lease cluster: %w", err)
		}
		defer stop()
		s.config.Relays[plan.ClusterRelay] = addr
	}
	dir := folder(s.out, s.config.Seed, 1)
	fmt.Fprintf(env.stderr, "seed %d\n", s.config.Seed)
	r, err := jepsenlite.RunFleet(ctx, s.config, p, jepsenlite.Options{
		Dir: dir, Out: env.stderr, Program: programName(s.command), Replay: "jepsen-lite replay " + input.ShellQuote(operand(dir)),
	})
	if invalid := new(tenure.InvalidError); r == nil && errors.As(err, &invalid) {
		return 0, fmt.Errorf("%w: %w", errUsage, err)
	}
	err = cmp.Or(context.Cause(ctx), err)
	if broken := new(jepsenlite.ContractError); errors.As(err, &broken) {
		return 0, s.evidence.show(fmt.Errorf("%w: %w", errUsage, broken), broken.Key)
	} else if r == nil && errors.Is(err, errResponse) {
		return 0, fmt.Errorf("%w: %w", errUsage, err)
	} else if r == nil && ctx.Err() == nil {
		return 0, s.withLogs(err)
	} else if r == nil {
		return 0, err
	}
	if err != nil && ctx.Err() == nil {
		err = s.withLogs(err)
	}
	err = errors.Join(err, rerun.Save(dir, slices.Concat([]string{selfName}, s.args())...), r.Text(env.stdout))
	return exitOf(r.Judgement.Verdict), err
}

// args returns the arguments that run the service again, after more flags.
func (s *service) args(more ...string) []string {
	return slices.Concat([]string{"run"}, s.flags, more, []string{"--"}, s.command)
}

func (s *service) soak(env environment) int {
	all := &soak{env: env, jobs: s.jobs, keep: s.keep}
	all.draw = func(seed uint64) task {
		dir := folder(s.out, seed, s.runs)
		args := s.args("--seed", number(seed), "--out", dir, "--plan", s.plan)
		return task{&plan.Plan{Arena: plan.Fleet}, dir, args}
	}
	return all.run(s.config.Seed, s.runs)
}

// A programKind has the flags of one kind of program: a service that gets requests, or a worker.
type programKind interface {
	// configure checks the flags, and applies them to the service.
	configure(s *service, given map[string]bool) error
	// templates returns the texts that are expanded for requests.
	templates() []string
}

func parseService(args []string) (*service, error) {
	s := &service{config: jepsenlite.Config{Relays: make(map[string]string), Servers: make(map[string]jepsenlite.Server), KeyCount: 8}}
	c := &s.config
	c.Fleet, s.client.Transport = s, &http.Transport{MaxIdleConnsPerHost: 64, IdleConnTimeout: time.Second}
	flags := flag.NewFlagSet("run", flag.ContinueOnError)
	requests, worker := s.declareRequestFlags(flags), s.declareWorkerFlags(flags)
	s.declareFleetFlags(flags)
	faults := listFlag(flags, "faults", append(jepsenlite.FleetFaults(), plan.Kill, plan.Pause, plan.Command, plan.ServerRestart))
	flags.VisitAll(func(f *flag.Flag) { f.Value = recorded{f.Value, f.Name, &s.flags} })
	s.declareRunFlags(flags)

	args, s.command = cutCommand(args)
	if _, err := parse(flags, args, 0); err != nil {
		if len(s.command) == 0 {
			err = fmt.Errorf("%w; the command that starts a replica must follow --", err)
		}
		return nil, err
	}
	given := make(map[string]bool)
	flags.Visit(func(f *flag.Flag) { given[f.Name] = true })
	c.Faults, c.Seed = *faults, cmp.Or(c.Seed, 1+rand.Uint64N(1e9))
	s.replicas.ttl, s.httpClient.ttl, s.patient = c.TTL, c.TTL, given["start-timeout"]
	if err := s.checkStartCommand(); err != nil {
		return nil, err
	}
	var kind programKind = requests
	if given["work"] {
		kind = worker
	}
	if err := kind.configure(s, given); err != nil {
		return nil, err
	}
	if err := s.setTemplates(append(kind.templates(), s.ready.url)); err != nil {
		return nil, err
	}
	s.warnings = append(s.warnings, ineffective(s.flags)...)
	if err := s.setCommands(); err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(c.Relays)) {
		if s.runs > 1 && s.jobs > 1 && c.Relays[name] != "" { // each run starts its own {cluster}
			s.warnings = append(s.warnings, fmt.Sprintf("with --jobs %d, parallel runs share the server of --relay %s. "+
				"If they use the same locks or keys, their verdicts can be wrong: give each run its own server with --server, or omit --jobs", s.jobs, name))
		}
	}
	return s, checkSoak(s.runs, s.jobs)
}

// declareFleetFlags declares the flags that apply to every kind of program.
func (s *service) declareFleetFlags(flags *flag.FlagSet) {
	c := &s.config
	flags.BoolVar(&c.Once, "once", false, "")
	flags.BoolVar(&s.tenure, "tenure", false, "")
	flags.StringVar(&s.initCommand, "init", "", "")
	flags.StringVar(&s.faultCommand, "fault-command", "", "")
	flags.Func("ready", "", func(text string) (err error) {
		c.Ready = s.checkReady
		s.ready, err = parseEndpoint(text, http.MethodGet)
		return err
	})
	flags.StringVar(&s.killCommand, "kill", "", "")
	flags.StringVar(&s.stopCommand, "stop", "", "")
	durationVar(flags, &c.Grace, "grace", 0)
	flags.BoolVar(&c.Replace, "replace", false, "")
	flags.BoolVar(&c.PowerLoss, "power-loss", false, "")
	flags.IntVar(&c.Scale, "scale", 0, "")
	flags.StringVar(&s.upgradeCommand, "upgrade", "", "")
	flags.StringVar(&s.pauseCommand, "pause", "", "")
	flags.StringVar(&s.resumeCommand, "resume", "", "")
	flags.StringVar(&c.RelayHost, "relay-host", "", "")
	flags.Func("header", "", func(text string) error {
		if name, _, ok := strings.Cut(text, ":"); !ok || name == "" || strings.ContainsAny(name, " \t") {
			return errors.New("must be 'Name: value'")
		}
		s.headers = append(s.headers, text)
		return nil
	})
	flags.Func("relay", "", func(text string) error {
		name, addr, _ := strings.Cut(text, "=")
		if _, _, err := net.SplitHostPort(addr); err != nil || strings.Contains(addr, "/") {
			return errors.New("must be NAME=HOST:PORT without a scheme, such as redis=127.0.0.1:6379")
		}
		if c.Relays[name] != "" {
			return fmt.Errorf("another relay is already named %s", name)
		}
		c.Relays[name] = addr
		return nil
	})
	flags.Func("server", "", s.addServer)
	flags.BoolVar(&c.NoServerRestart, "no-server-restart", false, "")
	flags.StringVar(&s.signal, "signal", signalBoth, "")
	durationVar(flags, &c.TTL, "ttl", 2*time.Second)
	flags.IntVar(&c.Replicas, "replicas", 0, "")
	durationVar(flags, &c.Duration, "duration", 0)
	durationVar(flags, &c.Available, "available", 0)
	durationVar(flags, &c.Start, "start-timeout", 0)
}

// declareRunFlags declares the flags that a replay does not repeat.
func (s *service) declareRunFlags(flags *flag.FlagSet) {
	flags.Uint64Var(&s.config.Seed, "seed", 0, "")
	flags.StringVar(&s.plan, "plan", os.Getenv(jepsenlite.EnvPlan), "")
	flags.StringVar(&s.out, "out", os.Getenv(jepsenlite.EnvDir), "")
	flags.Uint64Var(&s.runs, "runs", 1, "")
	flags.IntVar(&s.jobs, "jobs", 1, "")
	flags.BoolVar(&s.keep, "keep", false, "")
}

// setCommands checks the commands and signals that control the replicas.
func (s *service) setCommands() (err error) {
	s.signal, err = input.Choice("--signal", s.signal, signalBoth, signalParent, signalChild)
	if err != nil {
		return err
	}
	if err := s.checkCommands(); err != nil {
		return err
	}
	if err := s.setPlatform(); err != nil {
		return err
	}
	if s.initCommand != "" {
		s.config.Init = func(ctx context.Context, r jepsenlite.Replica) error {
			return s.executeUntil(ctx, "--init", s.initCommand, r)
		}
	}
	if s.tenure {
		s.setTenure()
	}
	if strings.TrimSpace(s.faultCommand) != "" {
		s.config.FaultCommand = s.runFaultCommand
	}
	if s.signal != signalBoth && !canSplit() {
		return fmt.Errorf("--signal %s needs Linux with /proc/PID/task/TID/children", s.signal)
	}
	return nil
}

// ineffective returns a warning for each flag whose value acts as if the flag were absent, as after
// an unset shell variable, or is replaced by a later one. An empty body or epoch has a meaning.
func ineffective(flags []string) (warnings []string) {
	for i, given := range flags {
		name, value, _ := strings.Cut(given, "=")
		length, err := time.ParseDuration(value) // it also accepts 0 without a unit
		replaces := func(later string) bool { return strings.HasPrefix(later, name+"=") && later != given }
		switch {
		case slices.ContainsFunc(flags[i+1:], replaces) && !slices.Contains(repeatable, name):
			warnings = append(warnings, name+" is given more than once, and only the last one counts"+repeatAdvice[name])
		case strings.TrimSpace(value) == "" && name != "--body" && name != "--epoch":
			warnings = append(warnings, name+" is empty, so it has no effect: give it a value, or omit it")
		case err == nil && length == 0 && slices.Contains(zeroIsDefault, name):
			warnings = append(warnings, fmt.Sprintf("%s %s selects the default: give it a positive value, or omit it", name, value))
		}
	}
	return warnings
}

var repeatable = []string{"--header", "--relay", "--server", "--refused", "--keys", "--faults"}

var repeatAdvice = map[string]string{
	"--work":          `: write one pattern with at most one group, such as '(?:sent|billed) (\w+)', or test each in its own run`,
	"--fault-command": ": join the commands with &&, or test each in its own run",
}

var zeroIsDefault = []string{"--grace", "--duration", "--available", "--start-timeout", "--replicas", "--rate"}

// fixedPeers matches the placeholders that name the replicas of a fixed list.
var fixedPeers = regexp.MustCompile(`^((members|peers|dial)\d?|advertise\d?:.*)$`)

// setPlatform checks that the commands can do what --replace, --scale and --upgrade need.
func (s *service) setPlatform() error {
	c := &s.config
	c.Upgrade = s.upgradeCommand != ""
	used := placeholders(append([]string{s.upgradeCommand}, s.command...)...)
	if i := slices.IndexFunc(used, fixedPeers.MatchString); i >= 0 && (c.Replace || c.Scale != 0) {
		return fmt.Errorf("--replace and --scale add replicas with new names and addresses, which the fixed list of peers in {%s} cannot have. "+
			"Let the replicas find each other through {seeds} or a server, or omit these flags to restart each replica in place", used[i])
	}
	if s.killCommand == "" || s.stopCommand != "" {
		c.Fleet = gracefulService{s}
	} else if c.Replace || c.Scale != 0 || c.Upgrade {
		return errors.New("--replace, --scale and --upgrade stop replicas gracefully, so --kill also needs --stop, such as 'docker stop -t -1 app-{name}'")
	}
	return nil
}

// assignment matches what a shell would take for the setting of an environment variable.
var assignment = regexp.MustCompile(`^\w+=`)

func (s *service) checkStartCommand() error {
	if len(s.command) == 0 {
		return errors.New("the start command is missing: put it after --")
	}
	if assignment.MatchString(s.command[0]) {
		return fmt.Errorf("%q is not a program: no shell runs the start command, so put env before it", s.command[0])
	}
	return nil
}

// setTemplates checks the templates of requests and commands, and derives the ports and the cluster from them.
func (s *service) setTemplates(requests []string) (err error) {
	s.warnings, err = s.loadSecrets(slices.Concat(requests, s.commands()))
	if err != nil {
		return err
	}
	sent := slices.Concat(requests, s.headers)
	all := slices.Concat(sent, s.commands(), s.settings())
	s.config.Ports = portsIn(all...)
	if slices.Contains(placeholders(all...), "cluster") && s.config.Relays[plan.ClusterRelay] == "" && s.config.Servers[plan.ClusterRelay] == nil {
		s.startsCluster, s.config.Relays[plan.ClusterRelay] = true, ""
	}
	v := variablesOf(blankReplica(s.config), 0)
	v["tenant"] = "" // the wildcard in a --route of 'tenure host', which reaches the command unchanged
	if err := v.check(s.commands()...); err != nil {
		return err
	}
	delete(v, "tenant")
	v["key"] = ""
	v.addRequest(0, 0)
	maps.Copy(v, s.env)
	return v.check(sent...)
}

// A recorded flag appends each of its occurrences to a list.
type recorded struct {
	flag.Value
	name string
	list *[]string
}

func (r recorded) Set(text string) error {
	*r.list = append(*r.list, "--"+r.name+"="+text)
	if _, err := strconv.ParseBool(text); err != nil && r.IsBoolFlag() {
		return errors.New("must be true or false, or be given without a value")
	}
	return r.Value.Set(text)
}

// IsBoolFlag tells package flag whether the flag needs no value.
func (r recorded) IsBoolFlag() bool {
	b, ok := r.Value.(interface{ IsBoolFlag() bool })
	return ok && b.IsBoolFlag()
}

// cutCommand splits args at the first "--".
func cutCommand(args []string) (flags, command []string) {
	if i := slices.Index(args, "--"); i >= 0 {
		return args[:i], args[i+1:]
	}
	return args, nil
}

// startCluster starts a one-node lease cluster in this process. Faults hit its links.
func startCluster(ctx context.Context, ttl time.Duration) (addr string, stop func(), err error) {
	addrs, release, err := freeport.Take(1)
	if err != nil {
		return "", nil, err
	}
	n, err := node.Open(ctx, node.Config{
		ID: "n1", Listen: addrs[0], Peers: []node.Peer{{ID: "n1", Addr: addrs[0]}},
		Storage: node.MemoryStorage(), LargestTTL: max(ttl, tenure.DefaultLargestTTL),
	})
	if err != nil {
		release()
		return "", nil, err
	}
	stop = func() {
		_ = n.Close() // its data is not kept
		release()
	}
	if err := n.WaitReady(ctx); err != nil {
		stop()
		return "", nil, err
	}
	return addrs[0], stop, nil
}
