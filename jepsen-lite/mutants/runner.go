package mutants

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/report"
)

// A Row is what became of one defect.
type Row struct {
	Defect *Defect
	Seen   Seen          // by the last run; its verdict is Violated if the defect was caught
	Runs   int           // until it was caught or given up
	Took   time.Duration // of these runs, without building
	// Clean are the worst findings of the product without the defect under the
	// same plans.
	Clean Seen
	// Err is what kept the defect from being tried: it does not compile, say.
	Err error
}

// Caught reports whether a run with the defect was a violation.
func (r *Row) Caught() bool { return r.Seen.Verdict == check.Violated }

// OK reports whether the row is as it must be: the defect was caught, and the
// product without it passes.
func (r *Row) OK() bool { return r.Err == nil && r.Caught() && r.Clean.Verdict == check.Valid }

// A Runner tries defects.
type Runner struct {
	Source *Source
	Dir    string // is filled with a folder for each defect
	clean  string // binary without a defect
}

// Try builds the harness with a defect and runs seeds until one run is a
// violation or its budget is used up; then it runs the same plans without the
// defect. What is wrong with the defect alone is in its row, so that the others
// can be tried all the same; an error is for what is wrong with all.
func (r *Runner) Try(ctx context.Context, d *Defect) (*Row, error) {
	dir := filepath.Join(r.Dir, d.Name)
	if d.Stories != "" {
		return r.tryStories(ctx, d, dir)
	}
	if r.clean == "" {
		clean, err := r.Source.Build(ctx, nil, filepath.Join(r.Dir, "clean"))
		if err != nil {
			return nil, err
		}
		r.clean = clean
	}
	if _, err := os.Stat(dir); err == nil {
		return nil, fmt.Errorf("%s already contains runs: choose another directory", dir)
	}
	row := &Row{Defect: d}
	binary, err := r.Source.Build(ctx, d, dir)
	if err == nil {
		err = row.withDefect(ctx, binary, dir)
	}
	if err != nil {
		row.Err = err
		return row, ctx.Err()
	}
	if err := row.withoutDefect(ctx, r.clean, dir); err != nil {
		return nil, fmt.Errorf("without mutant %s: %w", d.Name, err)
	}
	return row, nil
}

// tryStories tells the stories of the defect's package with it and without it.
func (r *Runner) tryStories(ctx context.Context, d *Defect, dir string) (*Row, error) {
	row := &Row{Defect: d, Runs: 1}
	// The defects of a package share its unmodified binary, so the go command links that only once.
	clean := filepath.Join(r.Dir, "clean-stories", filepath.FromSlash(d.Stories))
	for _, with := range []struct {
		planted *Defect
		folder  string
		seen    *Seen
	}{{nil, clean, &row.Clean}, {d, filepath.Join(dir, "planted"), &row.Seen}} {
		binary, err := r.Source.BuildStories(ctx, d.Stories, with.planted, with.folder)
		start := time.Now()
		if err == nil {
			*with.seen, err = r.Source.tellStories(ctx, binary, d)
		}
		if err != nil {
			row.Err = err
			return row, ctx.Err()
		}
		row.Took = time.Since(start)
	}
	return row, nil
}

func (r *Row) withDefect(ctx context.Context, binary, dir string) error {
	bounded, cancel := context.WithTimeout(ctx, r.Defect.Budget())
	defer cancel()
	start := time.Now()
	defer func() { r.Took = time.Since(start) }()
	for r.Runs < r.Defect.Seeds && !r.Caught() {
		seed := uint64(r.Runs + 1)
		seen, err := carryOut(bounded, binary, r.Defect, seed, filepath.Join(dir, fmt.Sprintf("seed-%d", seed)))
		if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("seed %d: %w", seed, err)
		}
		r.Seen = seen
		r.Runs++
	}
	return nil
}

// withoutDefect runs what withDefect has run. A verdict that is not valid stays.
func (r *Row) withoutDefect(ctx context.Context, binary, dir string) error {
	if r.Runs == 0 {
		r.Clean = Seen{Verdict: check.Unknown, Text: "no run of the mutant finished in time"}
		return nil
	}
	r.Clean.Verdict = check.Valid
	for seed := uint64(1); seed <= uint64(r.Runs) && r.Clean.Verdict != check.Violated; seed++ {
		seen, err := carryOut(ctx, binary, r.Defect, seed, filepath.Join(dir, fmt.Sprintf("clean-%d", seed)))
		if err != nil {
			return fmt.Errorf("seed %d: %w", seed, err)
		}
		if seen.Verdict != check.Valid {
			r.Clean = seen
		}
	}
	return nil
}

// A Seen is what one run said.
type Seen struct {
	Verdict  check.Verdict
	Checkers []string // that saw a violation
	Text     string   // of the first violation
}

// Stories stands in place of a checker for a defect that the stories of a
// package expose.
const Stories = "stories"

// storiesTimeout ends stories that wait for what a defect keeps from happening. That is an error, and
// no catch: it may as well be a slow host.
const storiesTimeout = 5 * time.Minute

// tellStories runs the stories of the defect's package, which binary has been
// built of.
func (s *Source) tellStories(ctx context.Context, binary string, d *Defect) (Seen, error) {
	test := cmp.Or(d.test, "TestStories")
	which := "^" + regexp.QuoteMeta(test) + "$"
	if d.Story != "" {
		which += "/^" + regexp.QuoteMeta(d.Story) + "$"
	}
	run := exec.CommandContext(ctx, binary, "-test.run", which, "-test.failfast", "-test.timeout", storiesTimeout.String())
	run.WaitDelay = time.Second
	run.Dir = filepath.Join(s.root, filepath.FromSlash(d.Stories))
	run.Env = append(os.Environ(), "LONG_TESTS=1") // a skipped test would let the mutant survive
	said, err := run.CombinedOutput()
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil:
		return Seen{}, ctx.Err()
	case err == nil:
		return Seen{Verdict: check.Valid}, nil
	case errors.As(err, &exit) && strings.Contains(string(said), "--- FAIL: "+test):
		return Seen{Verdict: check.Violated, Checkers: []string{Stories}, Text: string(said)}, nil
	}
	return Seen{}, fmt.Errorf("run the tests of %s: %w\n%s", d.Stories, err, said)
}

// carryOut runs a defect's plan with a binary. An error is for what says
// nothing about the product.
func carryOut(ctx context.Context, binary string, d *Defect, seed uint64, dir string) (Seen, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return Seen{}, err
	}
	if err := d.Plan(seed).WriteFile(filepath.Join(dir, jepsenlite.PlanFile)); err != nil {
		return Seen{}, err
	}
	out := filepath.Join(dir, "out")
	run := exec.CommandContext(ctx, binary, "replay", dir, "--out", out)
	run.WaitDelay = time.Second
	said, err := run.CombinedOutput()
	if ctx.Err() != nil {
		return Seen{}, ctx.Err()
	}
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		return Seen{}, err
	}
	if written := os.WriteFile(filepath.Join(dir, "output.txt"), said, 0o644); written != nil {
		return Seen{}, written
	}
	results, err := report.ReadSummary(out)
	if errors.Is(err, os.ErrNotExist) {
		return Seen{}, fmt.Errorf("the run ended without a verdict:\n%s", said)
	}
	if err != nil {
		return Seen{}, err
	}
	s := Seen{Verdict: results.Verdict}
	if len(results.Reasons) > 0 {
		s.Text = results.Reasons[0]
	}
	for _, f := range results.Findings {
		if f.Verdict == check.Violated {
			s.Checkers = append(s.Checkers, f.Checker)
		}
	}
	return s, nil
}

// WriteTable writes the rows for people.
func WriteTable(w io.Writer, rows []*Row) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "DEFECT\tARENA\tFAULTS\tCAUGHT BY\tRUNS\tTIME\tWITHOUT IT")
	for _, r := range rows {
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%d\t%v\t%s\n", r.Defect.Name, r.Defect.Arena(),
			strings.Join(r.Defect.Faults(), ","), r.caughtBy(), r.Runs, r.Took.Round(100*time.Millisecond), r.Clean.Verdict)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	for _, r := range rows {
		for _, note := range r.notes() {
			if _, err := fmt.Fprintf(w, "%s: %s\n", r.Defect.Name, note); err != nil {
				return err
			}
		}
	}
	return nil
}

// String tells the row in a line, for progress.
func (r *Row) String() string {
	return fmt.Sprintf("%s: %s after %d runs, %v; without it %s", r.Defect.Name, r.caughtBy(), r.Runs, r.Took.Round(100*time.Millisecond), r.Clean.Verdict)
}

func (r *Row) caughtBy() string {
	switch {
	case r.Err != nil:
		return "NOT TRIED"
	case r.Caught():
		return strings.Join(r.Seen.Checkers, ",")
	}
	return "SURVIVES"
}

// notes are what the table has no room for.
func (r *Row) notes() []string {
	if r.Err != nil {
		return []string{fmt.Sprintf("could not be tried: %v", r.Err)}
	}
	var notes []string
	expected := slices.ContainsFunc(r.Seen.Checkers, func(c string) bool { return slices.Contains(r.Defect.Expects, c) })
	switch {
	case r.Caught() && !expected:
		notes = append(notes, fmt.Sprintf("was caught, but not by the expected checkers %q", r.Defect.Expects))
	case !r.Caught():
		notes = append(notes, fmt.Sprintf("survived, and should have been caught by one of %q", r.Defect.Expects))
	}
	if r.Clean.Verdict != check.Valid {
		notes = append(notes, fmt.Sprintf("the unmodified code is %s under the same plans: %s", r.Clean.Verdict, r.Clean.Text))
	}
	return notes
}
