package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/report"
)

// A soak is many runs, by seeds or of one plan, some of them at once and each in
// a process of its own, until one is a violation or can't be carried out. A run
// that is valid is told in a line, and its folder goes away; any other is told in
// full, and stays. One that is interrupted tells what it has so far.
type soak struct {
	env  environment
	jobs int  // runs at once
	keep bool // folders of valid runs, too
	// lasting is for how long runs are begun; 0 is without an end.
	lasting time.Duration
	draw    func(n uint64) task

	begun   time.Time
	mu      sync.Mutex
	first   uint64 // seed
	next    uint64 // seed
	end     uint64 // the first one that is too many
	tally   map[check.Verdict]int
	misused bool          // a run had a usage error
	failed  int           // could not be carried out
	length  time.Duration // of the cluster's time
}

// A task is one run of a soak.
type task struct {
	plan *plan.Plan
	dir  string
	args []string // of the command that carries it out
}

// endless is more runs than anybody will see the end of.
const endless = 1 << 62

// run carries out n runs from a seed on, and returns the worst exit code.
func (s *soak) run(seed, n uint64) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	s.first, s.next, s.end, s.tally = seed, seed, seed+n, make(map[check.Verdict]int)
	if n == endless {
		fmt.Fprintf(s.env.stdout, "runs from seed %d for %v, %d in parallel\n", seed, s.lasting, s.jobs)
	} else {
		fmt.Fprintf(s.env.stdout, "%d runs, %d to %d, %d in parallel\n", n, seed, seed+n-1, s.jobs)
	}
	s.begun = time.Now()
	var workers sync.WaitGroup
	for range s.jobs {
		workers.Go(func() {
			for seed, ok := s.take(ctx); ok; seed, ok = s.take(ctx) {
				s.one(ctx, seed)
			}
		})
	}
	workers.Wait()
	if ctx.Err() != nil {
		fmt.Fprintln(s.env.stdout, "interrupted: unfinished runs are not counted")
	}
	s.sum(time.Since(s.begun))
	switch {
	case s.misused:
		return exitUsage
	case s.failed > 0:
		return exitCrashed
	case s.tally[check.Violated] > 0:
		return exitViolation
	case s.tally[check.Unknown] > 0, ctx.Err() != nil:
		return exitUnknown
	}
	return exitValid
}

// take returns the next seed, if there is to be one more run.
func (s *soak) take(ctx context.Context) (seed uint64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// The first run ignores the time limit, because no runs at all would count as valid.
	over := ctx.Err() != nil || s.next != s.first && s.lasting > 0 && time.Since(s.begun) > s.lasting
	if over || s.next == s.end || s.failed+s.tally[check.Violated] > 0 {
		return 0, false
	}
	s.next++
	return s.next - 1, true
}

func (s *soak) one(ctx context.Context, n uint64) {
	of := s.draw(n)
	var told bytes.Buffer
	begun := time.Now()
	var output io.Writer = &told
	if n == s.first {
		output = io.MultiWriter(&told, estimateWriter{s})
	}
	verdict, err := apart(ctx, n, of, output)
	s.mu.Lock()
	defer s.mu.Unlock()
	cutOff := err != nil && ctx.Err() != nil
	if !cutOff {
		s.tell(n, of.plan, verdict, err, &told, time.Since(begun))
	}
	if (verdict == check.Valid || cutOff) && !s.keep {
		if err := os.RemoveAll(of.dir); err != nil {
			fmt.Fprintf(s.env.stderr, "jepsen-lite: run %d: %v\n", n, err)
		}
	}
}

// estimateLine matches the line with which a service's run starts. The run prints it in one write.
var estimateLine = regexp.MustCompile(`(?m)^the (run will take .*\n)`)

// An estimateWriter prints only the estimate from a run's output, which the soak otherwise holds back.
type estimateWriter struct{ soak *soak }

func (w estimateWriter) Write(output []byte) (int, error) {
	w.soak.mu.Lock()
	defer w.soak.mu.Unlock()
	if m := estimateLine.FindSubmatch(output); m != nil {
		fmt.Fprintf(w.soak.env.stderr, "each %s", m[1])
	}
	return len(output), nil
}

// validSummary captures the lines that say what a valid run has not tested.
var validSummary = regexp.MustCompile(`(?m)^VALID: .*\n((?:  .*\n)*?)(?:  report:|\n)`)

func (s *soak) tell(n uint64, p *plan.Plan, verdict check.Verdict, err error, told *bytes.Buffer, took time.Duration) {
	if err != nil {
		s.failed++
		if exit := new(exec.ExitError); errors.As(err, &exit) && exit.ExitCode() == exitUsage {
			s.misused = true
		}
		_, _ = told.WriteTo(s.env.stdout)
		fmt.Fprintf(s.env.stderr, "jepsen-lite: run %d: %v\n", n, err)
		return
	}
	s.tally[verdict]++
	s.length += p.Length()
	if verdict != check.Valid {
		_, _ = told.WriteTo(s.env.stdout)
	}
	if p.Arena == plan.Fleet {
		fmt.Fprintf(s.env.stdout, "run %d: %s in %v\n", n, verdict, took.Round(time.Millisecond))
		if m := validSummary.FindSubmatch(told.Bytes()); m != nil {
			fmt.Fprintf(s.env.stdout, "%s", m[1])
		}
		return
	}
	fmt.Fprintf(s.env.stdout, "run %d: %s: %v in %v, %d nodes, %d replicas, %d keys, %d faults of %v\n", n, verdict,
		p.Length().Round(time.Second), took.Round(time.Millisecond), p.Nodes, p.Replicas, p.Keys, len(p.Faults), p.Kinds)
}

func (s *soak) sum(took time.Duration) {
	runs := s.failed
	for _, n := range s.tally {
		runs += n
	}
	fmt.Fprintf(s.env.stdout, "%d runs: %d valid, %d unknown, %d violations, %d failed to run\n",
		runs, s.tally[check.Valid], s.tally[check.Unknown], s.tally[check.Violated], s.failed)
	if s.length == 0 {
		return // a service runs in real time
	}
	fmt.Fprintf(s.env.stdout, "%v of cluster time took %v, %d in parallel, including checks: %.0f times as fast\n",
		s.length.Round(time.Second), took.Round(time.Millisecond), s.jobs, s.length.Seconds()/took.Seconds())
}

const (
	// aloneEnv is set for a run that a soak carries out in a process of its
	// own, and that ends with the soak.
	aloneEnv = "JEPSEN_LITE_ENDS_WITH_STDIN"
	// endingTakes bounds how long such a run may take to clean up when the soak
	// is interrupted.
	endingTakes = 30 * time.Second
	// Of so many runs in virtual time one has all processors, and the others
	// have one: they take three quarters of the time then, but their goroutines
	// only take turns.
	onAllProcessors = 4
)

// apart carries out the n-th run of a soak in a process of its own, and writes
// what that says to told. An error says why there is no verdict: a process that
// ended with an exit code and without a report has crashed.
func apart(ctx context.Context, n uint64, run task, told io.Writer) (check.Verdict, error) {
	program, err := self()
	if err != nil {
		return "", err
	}
	alive, here, err := os.Pipe() // closed when this process ends, however it does
	if err != nil {
		return "", err
	}
	defer here.Close()
	defer alive.Close()
	cmd := exec.CommandContext(ctx, program)
	cmd.Args = append([]string{os.Args[0]}, run.args...)
	cmd.Env = append(os.Environ(), aloneEnv+"=1")
	if run.plan.Arena == plan.Virtual && n%onAllProcessors != 0 && os.Getenv("GOMAXPROCS") == "" {
		cmd.Env = append(cmd.Env, "GOMAXPROCS=1")
	}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = alive, told, told
	cmd.Cancel = func() error { return interrupt(cmd.Process) }
	cmd.WaitDelay = endingTakes
	ended := cmd.Run()
	if ended != nil && ended.Error() == "signal: interrupt" { // a terminal's, which this process gets as well
		select {
		case <-ctx.Done():
		case <-time.After(endingTakes):
		}
	}
	results, err := report.ReadSummary(run.dir)
	switch {
	case err == nil && cmd.ProcessState.ExitCode() == exitOf(results.Verdict):
		return results.Verdict, nil
	case ctx.Err() != nil:
		return "", ctx.Err()
	}
	return "", fmt.Errorf("the run's process exited without a verdict: %w", errors.Join(ended, err))
}

// self returns what to start for another process of this very program, even if
// its file has been replaced since.
func self() (string, error) {
	if runtime.GOOS == "linux" {
		return "/proc/self/exe", nil
	}
	return os.Executable()
}

// interrupt asks a process to clean up and end, where the system can.
func interrupt(p *os.Process) error {
	if runtime.GOOS == "windows" {
		return p.Kill()
	}
	return p.Signal(syscall.SIGTERM)
}

// endWithStdin ends this process as soon as nobody can write to its standard
// input any more.
func endWithStdin() {
	_, _ = io.Copy(io.Discard, os.Stdin)
	os.Exit(exitCrashed)
}

func number(n uint64) string { return strconv.FormatUint(n, 10) }

// replay carries out a plan that was written down, once or many times.
func replay(args []string, env environment) (int, error) {
	flags := flag.NewFlagSet("replay", flag.ContinueOnError)
	runs := flags.Uint64("runs", 1, "")
	jobs := flags.Int("jobs", 0, "")
	keep := flags.Bool("keep", false, "")
	out := flags.String("out", "", "")
	paths, command, err := parsePlanArgs(flags, args)
	if err != nil {
		return 0, err
	}
	p, dir, err := planAt(paths[0])
	if err != nil {
		return 0, err
	}
	if *jobs == 0 {
		*jobs = runsAtOnce(p.Arena)
	}
	if err := checkSoak(*runs, *jobs); err != nil {
		return 0, err
	}
	if *out == "" {
		*out = filepath.Join(dir, "replay-"+time.Now().UTC().Format("20060102T150405.000"))
	}
	if r, err := replayerOf(p, paths[0], command, env); err != nil {
		return 0, err
	} else if p.Arena == plan.Fleet {
		return replayService(r, p, *out, *runs, env)
	}
	if *runs == 1 {
		return single(p, *out, env), nil
	}
	s := &soak{env: env, jobs: *jobs, keep: *keep}
	s.draw = func(n uint64) task {
		dir := filepath.Join(*out, "run-"+number(n))
		return task{p, dir, []string{"replay", operand(paths[0]), "--out", dir}}
	}
	return s.run(1, *runs), nil
}

// planAt reads the plan in a run's folder, or in a file, and returns where its
// replays go.
func planAt(path string) (p *plan.Plan, dir string, err error) {
	if info, statErr := os.Stat(path); statErr == nil && !info.IsDir() {
		p, err = plan.ReadFile(path)
		name := strings.TrimSuffix(filepath.Base(path), filepath.Ext(path))
		return p, filepath.Join("jepsen-lite-out", name), err
	}
	p, err = plan.ReadFile(filepath.Join(path, jepsenlite.PlanFile))
	return p, path, err
}

// runsAtOnce returns how many runs go on at once where nobody said. Those of
// real processes go on alone: they would slow each other down.
func runsAtOnce(arena string) int {
	if arena == plan.Process {
		return 1
	}
	return runtime.NumCPU()
}

// checkSoak refuses numbers of runs and of those at once that make no sense.
func checkSoak(runs uint64, jobs int) error {
	switch {
	case runs == 0:
		return fmt.Errorf("%w: --runs 0 must be at least 1", errUsage)
	case jobs < 1 || jobs > maxJobs:
		return fmt.Errorf("%w: --jobs %d must be from 1 to %d", errUsage, jobs, maxJobs)
	}
	return nil
}

// maxJobs bounds the runs that go on at once, each of which keeps a processor
// busy.
const maxJobs = 256
