package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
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
}

// isService reports whether the arguments of run describe a user's service.
func isService(args []string) bool {
	return slices.ContainsFunc(args, func(arg string) bool {
		name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		return strings.HasPrefix(arg, "-") && (name == "write" || name == "read")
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
	s.replicas.fail, s.httpClient.fail = fail, fail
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
		Dir: dir, Out: env.stderr, Replay: "jepsen-lite replay " + input.ShellQuote(operand(dir)),
	})
	if invalid := new(tenure.InvalidError); r == nil && errors.As(err, &invalid) {
		return 0, fmt.Errorf("%w: %w", errUsage, err)
	}
	err = cmp.Or(context.Cause(ctx), err)
	if r == nil {
		return 0, err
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

func parseService(args []string) (*service, error) {
	s := &service{config: jepsenlite.Config{Relays: make(map[string]string)}}
	c := &s.config
	c.Fleet, s.client.Transport = s, &http.Transport{MaxIdleConnsPerHost: 64, IdleConnTimeout: time.Second}
	flags := flag.NewFlagSet("run", flag.ContinueOnError)
	write, read, body := flags.String("write", "", ""), flags.String("read", "", ""), flags.String("body", "{value}", "")
	flags.Func("header", "", func(text string) error {
		if name, _, ok := strings.Cut(text, ":"); !ok || name == "" || strings.ContainsAny(name, " \t") {
			return errors.New("must be 'Name: value'")
		}
		s.headers = append(s.headers, text)
		return nil
	})
	flags.StringVar(&s.epoch, "epoch", "Tenure-Epoch", "")
	flags.StringVar(&s.owner, "owner", "", "")
	flags.StringVar(&s.values, "values", "", "")
	flags.Func("relay", "", func(text string) error {
		name, addr, _ := strings.Cut(text, "=")
		if _, _, err := net.SplitHostPort(addr); err != nil || c.Relays[name] != "" {
			return errors.New("must be NAME=HOST:PORT with a new NAME")
		}
		c.Relays[name] = addr
		return nil
	})
	flags.StringVar(&s.signal, "signal", signalBoth, "")
	flags.DurationVar(&c.TTL, "ttl", 2*time.Second, "")
	flags.IntVar(&c.Replicas, "replicas", 0, "")
	flags.IntVar(&c.Rate, "rate", 0, "")
	flags.DurationVar(&c.Duration, "duration", 0, "")
	flags.DurationVar(&c.Available, "available", 0, "")
	flags.DurationVar(&c.Start, "start-timeout", 0, "")
	var keys input.List
	flags.Var(&keys, "keys", "")
	faults := listFlag(flags, "faults", append(jepsenlite.FleetFaults(), plan.Kill, plan.Pause))
	flags.VisitAll(func(f *flag.Flag) { f.Value = recorded{f.Value, f.Name, &s.flags} })

	flags.Uint64Var(&c.Seed, "seed", 0, "")
	flags.StringVar(&s.plan, "plan", os.Getenv(jepsenlite.EnvPlan), "")
	flags.StringVar(&s.out, "out", os.Getenv(jepsenlite.EnvDir), "")
	flags.Uint64Var(&s.runs, "runs", 1, "")
	flags.IntVar(&s.jobs, "jobs", 1, "")
	flags.BoolVar(&s.keep, "keep", false, "")

	args, s.command = cutCommand(args)
	if _, err := parse(flags, args, 0); err != nil {
		return nil, err
	}
	if len(keys) == 0 {
		keys = input.Split("k1,k2,k3,k4,k5,k6,k7,k8")
	}
	c.Keys, c.Faults, c.Seed = keys, *faults, cmp.Or(c.Seed, 1+rand.Uint64N(1e9))
	s.replicas.ttl, s.httpClient.ttl = c.TTL, c.TTL
	if err := s.setTemplates(*write, *read, *body); err != nil {
		return nil, err
	}
	var err error
	if s.signal, err = input.Choice("--signal", s.signal, signalBoth, signalParent, signalChild); err != nil {
		return nil, err
	}
	if s.signal != signalBoth && !canSplit() {
		return nil, fmt.Errorf("--signal %s needs Linux with /proc/PID/task/TID/children", s.signal)
	}
	return s, checkSoak(s.runs, s.jobs)
}

// setTemplates checks the templates, and derives the ports and the cluster from them.
func (s *service) setTemplates(write, read, body string) (err error) {
	if len(s.command) == 0 {
		return errors.New("the start command is missing: put it after --")
	}
	if s.write, err = parseEndpoint(write, http.MethodPost); err != nil {
		return fmt.Errorf("--write %w", err)
	}
	if s.read, err = parseEndpoint(read, http.MethodGet); err != nil && read != "" {
		return fmt.Errorf("--read %w", err)
	}
	s.write.body = body
	sent := slices.Concat([]string{write, read, body}, s.headers)
	switch used := placeholders(slices.Concat([]string{write, body}, s.headers)...); {
	case s.write.method == http.MethodGet || s.write.method == http.MethodHead:
		return fmt.Errorf("--write must not use %s, which HTTP clients repeat", s.write.method)
	case !slices.Contains(used, "value"):
		return errors.New("--write or --body must contain {value}")
	case !slices.Contains(used, "key") && len(s.config.Keys) != 1:
		return errors.New("--write or --body must contain {key}, unless --keys has one key")
	}
	all := append(slices.Clone(sent), s.command...)
	s.config.Ports = portsIn(all...)
	if slices.Contains(placeholders(all...), "cluster") && s.config.Relays[plan.ClusterRelay] == "" {
		s.startsCluster, s.config.Relays[plan.ClusterRelay] = true, ""
	}
	v := variablesOf(jepsenlite.Replica{Listen: make([]string, s.config.Ports), Relays: s.config.Relays}, 0)
	if err := v.check(s.command...); err != nil {
		return err
	}
	v["key"], v["value"] = "", ""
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
	return r.Value.Set(text)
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
