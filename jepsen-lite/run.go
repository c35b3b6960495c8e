package jepsenlite

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/process"
	"example.com/tenure/jepsen-lite/report"
	"example.com/tenure/jepsen-lite/virtual"
)

// The files in a run's directory, in addition to those of package report.
const (
	PlanFile    = "plan.json"
	HistoryFile = "history.jsonl"
	LogFolder   = "log"  // a file for each node and replica
	DataFolder  = "data" // a directory for each node, in the process arena
)

// Options configure the output of [RunPlan] and [RunFleet].
type Options struct {
	Dir    string    // is created if necessary; must not hold a run yet
	Out    io.Writer // receives the plan and progress, and from RunPlan the report
	Commit string    // of Tenure, if known; RunPlan records it
	Replay string    // the command that runs the plan again

	// Program names the tested program in the report of [RunFleet].
	Program string
}

// RunPlan runs a plan against Tenure and checks its history. Violations are in the
// report; an error means that there is no verdict. For the process arena, the program's
// main function must start as package process describes.
func RunPlan(t *testing.T, p *plan.Plan, o Options) (*report.Report, error) {
	if err := p.Validate(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Join(o.Dir, LogFolder), 0o755); err != nil {
		return nil, fmt.Errorf("create the run directory: %w", err)
	}
	history, err := history.Create(filepath.Join(o.Dir, HistoryFile))
	if err != nil {
		return nil, err
	}
	if err := p.WriteFile(filepath.Join(o.Dir, PlanFile)); err != nil {
		return nil, errors.Join(err, history.Close())
	}
	say(o.Out, "seed %d, %s arena, plan %s\n", p.Seed, p.Arena, filepath.Join(o.Dir, PlanFile))
	say(o.Out, "%d nodes, %d replicas, %d keys, ttl %v, margin %v, %d faults of %v in %v, claim A %s\n",
		p.Nodes, p.Replicas, p.Keys, p.TTL, p.Margin, len(p.Faults), p.Kinds, p.Safety, onOff(p.Timed()))
	if p.Works(plan.Ledger) {
		say(o.Out, "note: the ledger workload uses the in-memory store; the tests of examples/ledger cover its files\n")
	}
	if err := carryOut(t, p, o, history); err != nil {
		return nil, errors.Join(err, history.Close())
	}
	if err := history.Close(); err != nil {
		return nil, err
	}
	return Judge(filepath.Join(o.Dir, HistoryFile), o.Dir, o.Out)
}

// carryOut runs the plan in its arena.
func carryOut(t *testing.T, p *plan.Plan, o Options, w *history.Writer) error {
	terms := p.Terms()
	terms.Commit, terms.Replay, terms.Tells = o.Commit, o.Replay, p.Tells()
	w.Tell = func(now history.Progress) {
		say(o.Out, "%8v  %d operations, %d ownership changes, %d faults\n", now.Elapsed.Truncate(time.Second), now.Operations, now.Changes, now.Faults)
	}
	if p.Arena == plan.Process {
		return inProcesses(t.Context(), p, o, w, terms)
	}
	return inVirtualTime(t, p, o, w, terms)
}

// inVirtualTime runs the plan and tells how fast that went.
func inVirtualTime(t *testing.T, p *plan.Plan, o Options, w *history.Writer, terms *history.Terms) error {
	logs := newLogs(filepath.Join(o.Dir, LogFolder))
	start := time.Now()
	err := virtual.Do(t, virtual.Run{Plan: p, History: w, Terms: terms, Log: logs.file})
	took, lasted := time.Since(start), w.Progress().Elapsed
	say(o.Out, "%v of cluster time took %v: %.0f times as fast\n",
		lasted.Round(time.Second), took.Round(time.Millisecond), lasted.Seconds()/took.Seconds())
	return errors.Join(err, logs.close())
}

// inProcesses runs the plan in processes, which end with it when it is
// interrupted.
func inProcesses(ctx context.Context, p *plan.Plan, o Options, w *history.Writer, terms *history.Terms) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	err := process.Do(ctx, process.Run{Plan: p, History: w, Terms: terms, DataDir: filepath.Join(o.Dir, DataFolder), LogDir: filepath.Join(o.Dir, LogFolder)})
	if ctx.Err() != nil {
		return fmt.Errorf("interrupted: %w", err)
	}
	return err
}

// Judge checks the history at path and writes the text report to out. Unless dir is
// empty, it also writes the report's files there, and creates dir if necessary.
func Judge(path, dir string, out io.Writer) (*report.Report, error) {
	return judge(path, dir, "", out)
}

// judge is [Judge] for a program whose name is known.
func judge(path, dir, program string, out io.Writer) (*report.Report, error) {
	h, err := history.ReadFile(path)
	if err != nil {
		return nil, err
	}
	r := report.New(h, check.Judge(h))
	r.Program = program
	page := filepath.Join(filepath.Dir(path), report.HTMLFile)
	if _, err := os.Stat(page); err == nil && filepath.Base(path) == HistoryFile {
		r.Page = page // the run has written it
	}
	if dir != "" {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return nil, fmt.Errorf("create the report directory: %w", err)
		}
		if err := r.WriteFiles(dir); err != nil {
			return nil, err
		}
	}
	if err := r.Text(out); err != nil {
		return nil, err
	}
	return r, nil
}

func onOff(on bool) string {
	if on {
		return "on"
	}
	return "off: clock faults exceed the margin"
}

// say tells a person something. That nobody listens is no error of the run's.
func say(w io.Writer, format string, args ...any) { _, _ = fmt.Fprintf(w, format, args...) }

// logs are the files in which nodes and replicas log, a file each, over all of
// their incarnations.
type logs struct {
	dir string

	mu    sync.Mutex
	files map[string]*os.File
	err   error // the first one
}

func newLogs(dir string) *logs { return &logs{dir: dir, files: make(map[string]*os.File)} }

func (l *logs) file(name string) io.Writer {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.files[name]
	if f == nil {
		var err error
		if f, err = os.Create(filepath.Join(l.dir, name+".log")); err != nil {
			l.err = errors.Join(l.err, fmt.Errorf("log of %s: %w", name, err))
			return io.Discard
		}
		l.files[name] = f
	}
	return f
}

func (l *logs) close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range l.files {
		l.err = errors.Join(l.err, f.Close())
	}
	return l.err
}
