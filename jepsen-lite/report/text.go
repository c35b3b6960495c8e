package report

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"example.com/tenure/internal/input"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// The size of the terminal that a verdict fits in.
const (
	screenRows    = 23 // and one for the prompt
	screenColumns = 80
	mainLines     = 6 // of a summary; they take precedence over all later lines
	mostLineRows  = 6 // of one line
)

// Text writes the report for a terminal. It ends with a verdict that fits on one screen. For a
// user's service, it leaves all else to the report's files.
// It escapes control characters that come from the history.
func (r *Report) Text(w io.Writer) error {
	var b strings.Builder
	if r.history.Terms.Arena != plan.Fleet {
		r.writeDetails(&b)
	}
	cwd, _ := os.Getwd() // without it, the path stays absolute
	page := r.Page
	if relative, err := filepath.Rel(cwd, page); err == nil && filepath.IsLocal(relative) {
		page = relative
	}
	head := append(r.otherMoments(), "faults injected: "+r.injected(), "")
	tail := slices.Concat(
		field("report:", cmp.Or(page, "not written; pass --out DIR")),
		field("replay:", r.history.Terms.Replay),
		[]string{"verdict: " + string(r.Judgement.Verdict)})
	for _, line := range slices.Concat(head, fit(r.summary(), screenRows-rows(tail...)), tail) {
		fmt.Fprintln(&b, input.Escape(line))
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// rows returns how many rows of the screen the lines take.
func rows(lines ...string) (n int) {
	for _, line := range lines {
		n += (utf8.RuneCountInString(input.Escape(line)) + screenColumns - 1) / screenColumns
	}
	return n
}

// fit shortens a summary to a number of rows. It truncates the later lines before it omits any.
func fit(lines []string, free int) (kept []string) {
	for i, line := range lines {
		later := len(lines) - i - 1
		if free <= 1 && later > 0 && i > 0 {
			return append(kept, fmt.Sprintf("  ... and %d more lines in the report", later+1))
		}
		if i < mainLines {
			later = min(later, mainLines-i)
		}
		if limit := max(1, min(free-later, mostLineRows)); rows(line) > limit {
			line = fmt.Sprintf("%.*s...", limit*screenColumns-len("..."), input.Escape(line))
		}
		kept = append(kept, line)
		free -= rows(line)
	}
	return kept
}

// writeDetails explains each violation, and lists the checkers and the coverage.
func (r *Report) writeDetails(b *strings.Builder) {
	line := func(format string, args ...any) { fmt.Fprintln(b, input.Escape(fmt.Sprintf(format, args...))) }
	for _, x := range r.Explanations {
		fmt.Fprintln(b, x)
	}
	for _, f := range r.findings() {
		detail := ""
		if f.Reason != "" {
			detail = ": " + f.Reason
		}
		if f.More > 0 {
			detail += fmt.Sprintf(": %d more violations not shown", f.More)
		}
		line("%-10s %-9s checked %d in %v%s", f.Checker, f.Verdict, f.Looked, f.Took.Round(time.Millisecond), detail)
	}
	for _, c := range r.coverage() {
		line("%-20s %d of at least %d", c.Name, c.Seen, c.Wanted)
	}
	for _, kind := range slices.Sorted(maps.Keys(r.history.Terms.Off)) {
		line("fault %-12s off: %s", kind, r.history.Terms.Off[kind])
	}
}

// markdown writes the summary for a CI job's page. Text from the history stays in a code block.
func (r *Report) markdown(w io.Writer) error {
	text := fmt.Sprintf("### jepsen-lite: %s (seed %d)\n\n", r.Judgement.Verdict, r.history.Terms.Seed)
	for _, line := range append(r.fullSummary(), "faults injected: "+r.injected()) {
		text += "    " + input.Escape(line) + "\n"
	}
	_, err := io.WriteString(w, text+"\n")
	return err
}

// findings omits the checkers that can never apply to a user's service.
func (r *Report) findings() []check.Finding {
	return slices.DeleteFunc(slices.Clone(r.Judgement.Findings), func(f check.Finding) bool {
		applies := f.Checker == check.Epochs.Name || f.Checker == check.Data.Name || f.Checker == check.Available.Name
		return r.isFleet() && f.Verdict == check.Skipped && (!applies || r.isWorker())
	})
}

// coverage returns the rows that the arena can observe. A zero in any other row
// would wrongly suggest that the event did not happen.
func (r *Report) coverage() []check.Covered {
	return slices.DeleteFunc(slices.Clone(r.Judgement.Coverage), func(c check.Covered) bool {
		if c.Seen > 0 || c.Wanted > 0 {
			return false
		}
		fleet := r.history.Terms.Arena == plan.Fleet
		switch c.Name {
		case check.UnknownOutcomes, check.AcknowledgedData:
			return r.isWorker()
		case check.Sleeps, check.Deletions:
			return !r.history.Terms.Tell(history.TellsDemand)
		case check.Successions:
			return !fleet || !r.history.Terms.Tell(history.TellsEpochs)
		case check.ListedKeys:
			return !fleet || !r.history.Terms.Tell(history.TellsData)
		}
		return fleet
	})
}

// injected counts the faults by kind, as in "2 kill-holder, 1 pause-holder".
func (r *Report) injected() string {
	counts := make(map[string]int)
	bypassed := make(map[uint64]bool)
	for i := range r.history.Events {
		if e := &r.history.Events[i]; e.Kind == history.Note && e.F == history.Bypassed {
			bypassed[e.ID] = true
		}
	}
	for _, s := range r.history.Faults {
		if !bypassed[s.Event.ID] {
			counts[s.Event.F]++
		}
	}
	delete(counts, history.Stall)
	var parts []string
	for _, kind := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("%d %s", counts[kind], kind))
	}
	return cmp.Or(strings.Join(parts, ", "), "none")
}
