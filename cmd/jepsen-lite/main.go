// Command jepsen-lite puts lease clusters under faults and checks that a key
// has at most one owner. See usage.go for its subcommands.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/input"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/process"
	"example.com/tenure/jepsen-lite/report"
)

// Exit codes, as Jepsen's.
const (
	exitValid     = 0
	exitViolation = 1
	exitUnknown   = 2
	exitUsage     = 254
	exitCrashed   = 255
)

// An environment is what a verb works with.
type environment struct {
	stdout, stderr io.Writer
	// test calls f with a test, which testing/synctest demands, and returns
	// its exit code.
	test func(f func(t *testing.T) int) int
}

// gcPercent trades memory, of which a run takes little, for time: a run in
// virtual time is as fast as the processor.
const gcPercent = 400

func main() {
	runIfKeeper()
	if process.IsChild() {
		os.Exit(process.Child())
	}
	if os.Getenv(aloneEnv) != "" {
		os.Unsetenv(aloneEnv)       // it is not for what the run starts
		signal.Ignore(os.Interrupt) // of the terminal, which the soak gets as well: it says what is to happen
		go endWithStdin()
	}
	os.Exit(dispatch(os.Args[1:], environment{os.Stdout, os.Stderr, inTest}))
}

// inTest calls f as the only test of a test binary, which ends the process
// with f's exit code. The testing package has no other way to a *testing.T;
// testing.RunTests would run nothing and say that all is well.
func inTest(f func(t *testing.T) int) int {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	os.Args = os.Args[:1] // which the testing package would read as its own
	everything := func(_, _ string) (bool, error) { return true, nil }
	run := func(t *testing.T) { os.Exit(f(t)) }
	testing.Main(everything, []testing.InternalTest{{Name: "jepsen-lite", F: run}}, nil, nil)
	return exitCrashed // it does not return
}

// errUsage is wrong usage, which the text after it explains.
var errUsage = errors.New("invalid usage")

var verbs = map[string]func(args []string, env environment) (int, error){
	"run":     run,
	"version": printVersion,
	"replay":  replay,
	"shrink":  shrink,
	"check":   checkHistory,
	"mutants": tryMutants,
}

// dispatch runs a verb and returns its exit code.
func dispatch(args []string, env environment) int {
	if len(args) == 0 || slices.Contains([]string{"help", "-h", "--help"}, args[0]) {
		out, code := env.stdout, exitValid
		if len(args) == 0 {
			out, code = env.stderr, exitUsage
		}
		fmt.Fprintf(out, usage, strings.Join(plan.Workloads(), ", "), strings.Join(plan.Kinds(), ", "))
		return code
	}
	verb, known := verbs[args[0]]
	if !known {
		fmt.Fprintf(env.stderr, "jepsen-lite: unknown command %q: see jepsen-lite help\n", args[0])
		return exitUsage
	}
	code, err := verb(args[1:], env)
	var shown shownError
	errors.As(err, &shown)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return dispatch([]string{"help"}, env)
	case errors.Is(err, errUsage):
		fmt.Fprintf(env.stderr, "jepsen-lite %s: %v: see jepsen-lite help\n%s", args[0], input.Escape(err.Error()), shown.lines)
		return exitUsage
	case err != nil:
		fmt.Fprintf(env.stderr, "jepsen-lite %s: %v\n%s", args[0], input.Escape(err.Error()), shown.lines)
		return exitCrashed
	}
	return code
}

func run(args []string, env environment) (int, error) {
	if isService(args) {
		return runService(args, env)
	}
	flags := flag.NewFlagSet("run", flag.ContinueOnError)
	arena := arenaFlag(flags)
	workload := listFlag(flags, "workload", plan.Workloads())
	faults := listFlag(flags, "faults", plan.Kinds())
	duration := durationVar(flags, new(time.Duration), "duration", time.Minute)
	seed := flags.Uint64("seed", rand.Uint64N(1e9), "")
	runs := flags.Uint64("runs", 1, "")
	lasting := durationVar(flags, new(time.Duration), "for", 0)
	timed := flags.Bool("timed", false, "")
	jobs := flags.Int("jobs", 0, "")
	keep := flags.Bool("keep", false, "")
	out := flags.String("out", "", "")
	if _, err := parse(flags, args, 0); err != nil {
		return 0, err
	}
	o := plan.Options{Arena: *arena, Safety: *duration, Kinds: *faults, Workload: *workload, Timed: *timed}
	if err := plan.Draw(1, o).Validate(); err != nil {
		return 0, fmt.Errorf("%w: %w", errUsage, err)
	}
	if *jobs == 0 {
		*jobs = runsAtOnce(*arena)
	}
	if err := checkSoak(*runs, *jobs); err != nil {
		return 0, err
	}
	if *lasting < 0 {
		return 0, fmt.Errorf("%w: --for %v must not be negative", errUsage, *lasting)
	}
	if *lasting > 0 {
		*runs = endless
	}
	if *runs == 1 {
		return single(plan.Draw(*seed, o), folder(*out, *seed, 1), env), nil
	}
	s := &soak{env: env, jobs: *jobs, keep: *keep, lasting: *lasting}
	s.draw = func(seed uint64) task {
		dir := folder(*out, seed, *runs)
		return task{plan.Draw(seed, o), dir, []string{
			"run", "--seed", number(seed), "--out", dir, "--arena", *arena, "--workload", workload.String(), "--faults", faults.String(),
			"--duration", duration.String(), "--timed=" + strconv.FormatBool(*timed),
		}}
	}
	return s.run(*seed, *runs), nil
}

// single carries out one run and returns its exit code.
func single(p *plan.Plan, dir string, env environment) int {
	return env.test(func(t *testing.T) int {
		r, err := carryOut(t, p, dir, env.stdout)
		if err != nil {
			fmt.Fprintf(env.stderr, "jepsen-lite: seed %d: %v\n", p.Seed, err)
			return exitCrashed
		}
		return exitOf(r.Judgement.Verdict)
	})
}

func exitOf(v check.Verdict) int {
	switch v {
	case check.Violated:
		return exitViolation
	case check.Unknown:
		return exitUnknown
	}
	return exitValid
}

func carryOut(t *testing.T, p *plan.Plan, dir string, out io.Writer) (*report.Report, error) {
	command := "jepsen-lite replay " + input.ShellQuote(operand(dir))
	r, err := jepsenlite.RunPlan(t, p, jepsenlite.Options{Dir: dir, Out: out, Commit: commit(), Replay: command})
	if err == nil {
		fmt.Fprintf(out, "replay: %s\n", input.Escape(command))
	}
	return r, err
}

func checkHistory(args []string, env environment) (int, error) {
	flags := flag.NewFlagSet("check", flag.ContinueOnError)
	out := flags.String("out", "", "")
	paths, err := parse(flags, args, 1)
	if err != nil {
		return 0, err
	}
	r, err := jepsenlite.Judge(paths[0], *out, env.stdout)
	if err != nil {
		return 0, err
	}
	return exitOf(r.Judgement.Verdict), nil
}

// folder returns where a run goes.
func folder(out string, seed, runs uint64) string {
	name := fmt.Sprintf("seed-%d", seed)
	switch {
	case out == "":
		return filepath.Join("jepsen-lite-out", name)
	case runs > 1:
		return filepath.Join(out, name)
	}
	return out
}

// commit returns what the binary was built from, if it knows.
func commit() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			return s.Value
		}
	}
	return ""
}
