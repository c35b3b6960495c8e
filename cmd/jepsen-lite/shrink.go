package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"example.com/tenure/internal/input"
	"example.com/tenure/internal/rerun"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/report"
)

// selfName stands for this program in a saved command.
const selfName = "jepsen-lite"

// parsePlanArgs parses "PATH [flags] [-- COMMAND]", and "[flags] -- PATH" for a path
// that starts with a dash.
func parsePlanArgs(flags *flag.FlagSet, args []string) (paths, command []string, err error) {
	before, command := cutCommand(args)
	if paths, err = parse(flags, before, 1); err != nil && len(command) > 0 {
		paths, err = parse(flags, args, 1)
		return paths, nil, err
	}
	return paths, command, err
}

// A replayer runs plans in processes of their own.
type replayer struct {
	command rerun.Command // of a user's service; empty for the built-in arenas
}

// replayerOf returns the replayer for the plan at path. A fleet's plan needs the
// given command, or else the one that its run saved.
func replayerOf(p *plan.Plan, path string, command []string, env environment) (replayer, error) {
	if len(command) > 0 && command[0] == "run" && isService(command[1:]) {
		command = append([]string{selfName}, command...)
	}
	r := replayer{rerun.Command{Args: command}}
	if info, err := os.Stat(path); err == nil && !info.IsDir() {
		path = filepath.Dir(path)
	}
	saved, err := rerun.Load(path) // The error matters only if the saved command is needed.
	savedFlags, _ := cutCommand(saved.Args)
	hasAddress := slices.ContainsFunc(placeholders(command...), replicaAddress.MatchString) || slices.ContainsFunc(savedFlags, tenureFlag.MatchString)
	startsReplica := len(command) > 0 && !isServiceRun(command) && hasAddress &&
		!strings.Contains(strings.Join(command, " "), "--write") && !strings.Contains(strings.Join(command, " "), "--work ")
	switch {
	case p.Arena != plan.Fleet && len(command) > 0:
		return r, fmt.Errorf("%w: a plan of the %s arena takes no command", errUsage, p.Arena)
	case p.Arena != plan.Fleet, len(command) > 0 && !startsReplica:
		return r, nil
	}
	r.command = saved
	if startsReplica && !isServiceRun(r.command.Args) {
		return r, fmt.Errorf("%w: %s has no flags of a run: put the whole line 'jepsen-lite run FLAGS -- COMMAND' after --", errUsage, filepath.Join(path, rerun.File))
	} else if startsReplica {
		r.command = rerun.Command{Args: slices.Concat(savedFlags, []string{"--"}, command)}
	} else if err != nil {
		return r, fmt.Errorf("a service's plan needs the command that runs it: add '-- go test -count=1 -run NAME .': %w", err)
	}
	quoted := make([]string, len(r.command.Args))
	for i, arg := range r.command.Args {
		quoted[i] = input.ShellQuote(arg)
	}
	fmt.Fprintf(env.stderr, "running %s\n", input.Escape(strings.Join(quoted, " ")))
	return r, nil
}

// replicaAddress matches the placeholders that only a start command has. A worker may not listen.
var replicaAddress = regexp.MustCompile(`^((addr|port|peers|dial)\d?|cluster|relay(_port)?:.*)$`)

// tenureFlag matches a saved --tenure that is true. The start command then needs no placeholder.
var tenureFlag = regexp.MustCompile(`^--tenure=[1tT]`)

// isServiceRun reports whether a command is "jepsen-lite run FLAGS -- COMMAND".
func isServiceRun(command []string) bool {
	return len(command) > 2 && strings.Contains(filepath.Base(command[0]), selfName) && command[1] == "run" && isService(command[2:])
}

// run runs p below dir, and returns the run's directory and its results.
func (r replayer) run(ctx context.Context, p *plan.Plan, dir string, out io.Writer) (string, *report.Summary, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", nil, err
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return "", nil, err
	}
	if _, _, err := findResults(dir); err == nil {
		return "", nil, fmt.Errorf("%s already holds a run: remove it or choose another directory", dir)
	}
	path := dir + ".json"
	if err := p.WriteFile(path); err != nil {
		return "", nil, err
	}
	defer os.Remove(path) // the run has its own copy
	args := slices.Clone(r.command.Args)
	if len(args) == 0 {
		args = []string{selfName, "replay", path, "--out", dir}
	} else if isServiceRun(args) { // its own --out, --plan and --runs would override the environment
		flags, command := cutCommand(args)
		args = slices.Concat(flags, []string{"--out", dir, "--plan", path, "--runs", "1", "--"}, command)
	}
	program := args[0]
	if program == selfName {
		if program, err = self(); err != nil {
			return "", nil, err
		}
		args[0] = os.Args[0]
	}
	cmd := exec.CommandContext(ctx, program)
	cmd.Args, cmd.Dir, cmd.Stdout, cmd.Stderr = args, r.command.Dir, out, out
	cmd.Env = append(os.Environ(), jepsenlite.EnvPlan+"="+path, jepsenlite.EnvDir+"="+dir)
	cmd.Cancel, cmd.WaitDelay = func() error { return interrupt(cmd.Process) }, endingTakes
	exited := cmd.Run()
	dir, results, err := findResults(dir)
	if errors.Is(err, fs.ErrNotExist) && ctx.Err() == nil && (len(r.command.Args) == 0 || isServiceRun(r.command.Args)) {
		return "", nil, fmt.Errorf("the run exited without a verdict (%s): see its output above", exitStatus(exited))
	} else if errors.Is(err, fs.ErrNotExist) && ctx.Err() == nil {
		return "", nil, fmt.Errorf("%s exited without a verdict (%s). A command after -- must start one replica at {addr} or {port}, "+
			"or run the whole test as 'jepsen-lite run' and 'go test' do", args[0], exitStatus(exited))
	}
	if err != nil || ctx.Err() != nil {
		return "", nil, fmt.Errorf("the run exited without a verdict: %w", errors.Join(ctx.Err(), exited, err))
	}
	if exited != nil && results.Verdict == check.Valid {
		return "", nil, fmt.Errorf("the run in %s failed: %w", dir, exited)
	}
	return dir, results, nil
}

// findResults reads the results in dir, or in the subdirectory that a Go test creates.
func findResults(dir string) (string, *report.Summary, error) {
	if found, _ := fs.Glob(os.DirFS(dir), "*/seed-*/"+report.JSONFile); len(found) > 0 {
		dir = filepath.Join(dir, filepath.Dir(found[0]))
	}
	results, err := report.ReadSummary(dir)
	return dir, results, err
}

// replayService replays a fleet's plan until a run is not valid, at most runs times.
func replayService(r replayer, p *plan.Plan, out string, runs uint64, env environment) (int, error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	code := exitValid
	for n := uint64(1); n <= runs && code != exitViolation; n++ {
		dir := out
		if runs > 1 {
			dir = filepath.Join(out, "run-"+number(n))
		}
		_, results, err := r.run(ctx, p, dir, env.stdout)
		if err != nil {
			return 0, err
		}
		if results.Verdict != check.Valid {
			code = exitOf(results.Verdict)
		}
	}
	return code, nil
}

// shrink is "jepsen-lite shrink DIR|PLAN".
func shrink(args []string, env environment) (int, error) {
	flags := flag.NewFlagSet("shrink", flag.ContinueOnError)
	runs := flags.Uint64("runs", 2, "")
	out := flags.String("out", "", "")
	paths, command, err := parsePlanArgs(flags, args)
	if err != nil {
		return 0, err
	}
	if err := checkSoak(*runs, 1); err != nil {
		return 0, err
	}
	p, dir, err := planAt(paths[0])
	if err != nil {
		return 0, err
	}
	r, err := replayerOf(p, paths[0], command, env)
	if err != nil {
		return 0, err
	}
	if *out == "" {
		*out = filepath.Join(dir, "shrink-"+time.Now().UTC().Format("20060102T150405.000"))
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	s := &shrinker{replayer: r, out: *out, runs: *runs, progress: env.stderr}
	if original, err := report.ReadSummary(dir); err == nil && len(original.Violations) > 0 {
		s.checker = original.Violations[0].Checker
	}
	smallest, err := reduce(p, func(p *plan.Plan) (bool, error) { return s.fails(ctx, p) })
	if s.best == "" && err == nil {
		fmt.Fprintf(env.stdout, "the plan had no violation in %d runs: raise --runs\n", *runs)
		return exitUnknown, nil
	}
	if s.best != "" {
		fmt.Fprintf(env.stdout, "shrunk from %s to %s in %d runs\n", sizeOf(p), sizeOf(smallest), s.count)
		fmt.Fprintf(env.stdout, "plan: %s\n", input.Escape(filepath.Join(s.best, jepsenlite.PlanFile)))
		_, printing := jepsenlite.Judge(filepath.Join(s.best, jepsenlite.HistoryFile), "", env.stdout)
		err = errors.Join(err, printing)
	}
	return exitValid, err
}

// A shrinker runs candidate plans, and keeps only the latest run that failed.
type shrinker struct {
	replayer
	out      string
	runs     uint64 // of each candidate, because a replay does not repeat scheduling
	progress io.Writer

	checker    string // whose violation counts; any if empty
	count      int
	best, kept string // the latest failed run, and the directory that contains it
}

func (s *shrinker) fails(ctx context.Context, p *plan.Plan) (bool, error) {
	for range s.runs {
		s.count++
		dir := filepath.Join(s.out, fmt.Sprint("run-", s.count))
		var output strings.Builder
		run, results, err := s.run(ctx, p, dir, &output)
		if err != nil {
			fmt.Fprint(s.progress, output.String())
			return false, err
		}
		fmt.Fprintf(s.progress, "run %d: %s: %s\n", s.count, sizeOf(p), results.Verdict)
		i := slices.IndexFunc(results.Violations, func(v check.Explanation) bool { return s.checker == "" || v.Checker == s.checker })
		if i >= 0 {
			dir, s.kept, s.best, s.checker = s.kept, dir, run, results.Violations[i].Checker
		}
		if err := os.RemoveAll(dir); err != nil || i >= 0 {
			return i >= 0, err
		}
	}
	return false, nil
}

func sizeOf(p *plan.Plan) string {
	faults := fmt.Sprintf("%d faults in %v", len(p.Bootstrap)+len(p.Faults), p.Safety)
	if p.Arena == plan.Fleet {
		return fmt.Sprintf("%d aimed scenarios and %s", len(p.Aimed), faults)
	}
	return faults
}

// reduce returns the smallest plan found that still fails. It removes ever smaller
// blocks of scenarios and faults, and then the time before and after the rest. With an
// error it returns the smallest plan so far.
func reduce(p *plan.Plan, fails func(*plan.Plan) (bool, error)) (*plan.Plan, error) {
	failed, err := fails(p)
	if !failed {
		return p, err
	}
	var passed []plan.Plan
	try := func(change func(*plan.Plan)) bool {
		smaller := *p
		smaller.Coverage, smaller.Faults = nil, slices.Clone(p.Faults) // a violation needs no coverage
		change(&smaller)
		known := slices.ContainsFunc(passed, func(p plan.Plan) bool { return reflect.DeepEqual(p, smaller) })
		if err != nil || known || smaller.Validate() != nil {
			return false
		}
		if failed, err = fails(&smaller); failed {
			p = &smaller
		} else {
			passed = append(passed, smaller)
		}
		return failed
	}
	removeBlocks(p.Faults, func(rest []plan.Fault) bool {
		return try(func(p *plan.Plan) {
			p.Faults = rest
			if len(rest) == 0 && len(p.Aimed) > 0 {
				p.Safety = plan.Duration(time.Second)
			}
		})
	})
	removeBlocks(p.Aimed, func(rest []string) bool { return try(func(p *plan.Plan) { p.Aimed = rest }) })
	removeBlocks(p.Bootstrap, func(rest []plan.Fault) bool { return try(func(p *plan.Plan) { p.Bootstrap = rest }) })
	if len(p.Faults) > 0 && p.Faults[0].At > p.TTL {
		try(func(p *plan.Plan) {
			early := p.Faults[0].At - p.TTL
			p.Safety -= early
			for i := range p.Faults {
				p.Faults[i].At -= early
			}
		})
	}
	end := time.Second
	for i := range p.Faults {
		end = max(end, p.Faults[i].Ends())
	}
	if end < time.Duration(p.Safety) {
		try(func(p *plan.Plan) { p.Safety = plan.Duration(end) })
	}
	return p, err
}

// removeBlocks offers accept the list without each block, last block first, and halves
// the blocks down to single items. It continues from every list that is accepted.
func removeBlocks[T any](list []T, accept func(rest []T) bool) {
	for size := len(list); size > 0; size = min(size/2, len(list)) {
		for end := len(list); end > 0; end -= size {
			if rest := slices.Delete(slices.Clone(list), max(0, end-size), end); accept(rest) {
				list = rest
			}
		}
	}
}
