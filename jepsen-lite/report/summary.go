package report

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// summaryItems limits the violations, or reasons, that a summary describes.
const summaryItems = 3

// summary describes the verdict. Its lines are in order of importance, because a terminal shows only the first.
func (r *Report) summary() []string {
	seed := fmt.Sprintf(" (seed %d)", r.history.Terms.Seed)
	switch r.Judgement.Verdict {
	case check.Violated:
		main := r.mainDiagnoses(r.violations())
		return slices.Concat([]string{"VIOLATION: " + main[0].what + seed}, r.explain(main[0], main[1:]), r.excusedOverlaps(), r.observations())
	case check.Unknown:
		partitions, untested := untestedLines(r.notes(history.Untested))
		reasons := slices.Concat(r.Judgement.Reasons, insertEarly(r.notes(history.NotAchieved), r.lastErrors()))
		lines := slices.Concat([]string{"UNKNOWN: no violation was found, but the run did not test enough" + seed}, partitions, indent("", reasons))
		if len(r.notes(history.Inconclusive)) > 0 && len(r.history.Ops) > 0 { // these say why a fault has missed
			lines = append(lines, untested...)
		}
		return slices.Concat(lines, r.excusedOverlaps(), r.observations())
	}
	unit := "operations"
	if r.isWorker() {
		unit = "lines"
	}
	lines := []string{fmt.Sprintf("VALID: no violation in %d %s%s", len(r.history.Ops), unit, seed)}
	partitions, untested := untestedLines(r.untested())
	lines = append(lines, partitions...)
	if r.isFleet() && r.history.Terms.Coverage[check.AimedTakeovers] == 0 {
		lines = append(lines, "  the plan required no takeover: that needs two replicas, and pauses or kills")
	}
	notes := insertEarly(r.observations(), untested)
	return append(lines, insertEarly(r.excusedOverlaps(), notes)...)
}

// fullSummary is the summary in the report's files.
func (r *Report) fullSummary() []string {
	return append(r.summary(), field("replay:", r.history.Terms.Replay)...)
}

// insertEarly inserts lines after the first few items of a list that grows with the length of the run.
func insertEarly(list, lines []string) []string {
	return slices.Insert(list, min(len(list), summaryItems), lines...)
}

// field aligns the values that are not empty after a label, each on its own line.
func field(label string, values ...string) (lines []string) {
	for _, value := range values {
		if value != "" {
			lines = append(lines, fmt.Sprintf("  %-9s %s", label, value))
			label = ""
		}
	}
	return lines
}

func indent(label string, notes []string) (lines []string) {
	for _, note := range notes {
		lines = append(lines, "  "+label+note)
	}
	return lines
}

// observations returns what the run has measured, whatever its verdict.
func (r *Report) observations() []string {
	return slices.Concat(indent("", r.notes(history.Measured)), r.exits(), r.repeatedWork())
}

// exits counts the exits of each replica.
func (r *Report) exits() (lines []string) {
	statuses := make(map[string][]string)
	for i := range r.history.Events {
		if e := &r.history.Events[i]; e.Kind == history.Note && e.F == history.Exited {
			statuses[e.Node] = append(statuses[e.Node], e.Msg)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(statuses)) {
		all := statuses[name]
		lines = append(lines, fmt.Sprintf("  exits of %s: %d (the last with %s)", name, len(all), all[len(all)-1]))
	}
	return lines
}

// repeatedWork counts the work that a read returned more than once.
func (r *Report) repeatedWork() []string {
	if r.history.Terms.Model != history.ModelLater {
		return nil
	}
	repeated := 0
	for _, ops := range r.history.ByKey() {
		var seen history.Set
		for _, op := range ops {
			if op.Outcome != history.OK {
				continue
			}
			for _, value := range op.Complete.Twice.Without(seen, 1<<20) {
				seen.Add(value)
				repeated++
			}
		}
	}
	line := fmt.Sprintf("  repeated work: %d jobs ran more than once", repeated)
	switch {
	case repeated == 0:
		line = "  repeated work: none in the reads"
	case !r.history.Terms.Once:
		line += ". That is allowed without --once or Config.Once"
	}
	return []string{line}
}

// isFleet reports whether the history is that of a service's clients.
func (r *Report) isFleet() bool {
	ops := r.history.Ops
	return r.history.Terms.Arena == plan.Fleet || len(ops) > 0 && ops[0].Invoke.F == history.Put
}

// notes returns the distinct messages of the notes of one kind. Those that every run has come last.
func (r *Report) notes(f string) (messages []string) {
	for i := range r.history.Events {
		if e := &r.history.Events[i]; e.Kind == history.Note && e.F == f && !slices.Contains(messages, e.Msg) {
			messages = append(messages, e.Msg)
		}
	}
	specific := func(note string) int {
		return rank(!strings.HasPrefix(note, "disks: ") && !strings.HasPrefix(note, "clocks: "))
	}
	slices.SortStableFunc(messages, func(a, b string) int { return specific(a) - specific(b) })
	return messages
}

// untested lists what a run has left out.
func (r *Report) untested() []string {
	missed := r.notes(history.NotAchieved)
	return append(missed[:min(len(missed), 2*summaryItems)], r.notes(history.Untested)...)
}

// untestedLines returns the lines for such notes. Those about partitions without effect are separate,
// because a run without partitions misses the most common mistakes.
func untestedLines(notes []string) (partitions, others []string) {
	for _, note := range notes {
		line := "  not tested: " + note
		switch {
		case strings.HasPrefix(note, "partitions: "):
			partitions = slices.Insert(partitions, 0, line)
		case strings.HasPrefix(note, "partitions of the links "):
			partitions = append(partitions, line)
		default:
			others = append(others, line)
		}
	}
	return partitions, others
}

// lastErrors describes the errors of the first key that the run gave up on, or else the run's last.
func (r *Report) lastErrors() []string {
	for i := range r.history.Events {
		if e := &r.history.Events[i]; e.Kind == history.Note && e.Key != "" && (e.F == history.NotAchieved || e.F == "") {
			return lastErrors(r.history, e.Key, e.T)
		}
	}
	return lastErrors(r.history, "", history.Never)
}

var digits = regexp.MustCompile(`[0-9]+`)

// lastErrors describes the latest errors of different kinds that a key had by a time, back to
// its last acknowledged write. The very last is often only a consequence. An empty key means all.
func lastErrors(h *history.History, key string, until time.Duration) (lines []string) {
	seen := make(map[string]bool)
	for _, op := range slices.Backward(h.Ops) {
		e := op.Complete
		if e == nil || e.T > until || key != "" && op.Invoke.Key != key || op.Invoke.F != history.Put && op.Invoke.F != history.List {
			continue
		}
		if len(lines) > summaryItems || key != "" && len(lines) > 0 && op.Outcome == history.OK && op.Invoke.F == history.Put {
			break
		}
		kind := digits.ReplaceAllString(strings.ReplaceAll(e.Msg, op.Invoke.Key, ""), "")
		if kind = kind[:min(len(kind), 60)]; op.Outcome != history.OK && !seen[kind] && e.Msg != errors.ErrUnsupported.Error() && !strings.Contains(e.Msg, "context canceled") {
			seen[kind] = true
			which := "earlier"
			if len(lines) == 0 {
				which = "last"
			}
			lines = append(lines, fmt.Sprintf("%s error for %s, through %s at %s: %.200s", which, op.Invoke.Key, op.Invoke.Node, seconds(e.T), e.Msg))
		}
	}
	return lines
}

// byTime returns all violations, the earliest first.
func (r *Report) byTime() []check.Violation {
	violations := r.Judgement.Violations()
	slices.SortStableFunc(violations, func(a, b check.Violation) int {
		return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(rank(a.Rule == "W2"), rank(b.Rule == "W2"))) // a missing write is the clearest proof
	})
	return violations
}

// violations returns all violations in the order of the summary.
func (r *Report) violations() []check.Violation {
	violations := r.byTime()
	if len(r.overlaps) > 0 && violations[0].Rule == "K1" { // the first overlap is often the least serious
		violations = slices.Insert(violations, 0, slices.MinFunc(r.overlaps, func(a, b overlap) int { return a.priority() - b.priority() }).Violation)
	}
	return violations
}

// mainDiagnoses explains the first of these violations for each rule and fault.
func (r *Report) mainDiagnoses(violations []check.Violation) (main []diagnosis) {
	type symptom struct {
		rule  string
		fault time.Duration // when the last one began
	}
	seen := make(map[symptom]bool)
	var keys []string
	for _, v := range violations {
		if slices.Contains(keys, v.Key) || len(main) == summaryItems { // probably a consequence of the key's first violation
			continue
		}
		keys = append(keys, v.Key)
		found := r.diagnoser.diagnose(v)
		s := symptom{rule: v.Rule}
		if n := len(found.faults); n > 0 {
			s.fault = found.faults[n-1].From
		}
		if !seen[s] {
			seen[s] = true
			main = append(main, found)
		}
	}
	return main
}

// explain returns the fault, the likely cause and the evidence of one violation, and mentions the others.
func (r *Report) explain(main diagnosis, others []diagnosis) []string {
	when := field("while:", "no fault had been injected yet")
	if main.fault != nil && main.fault.To < main.began {
		when = field("after:", main.fault.String())
	} else if main.fault != nil {
		when = field("while:", main.fault.String())
	}
	var also, faults []string
	for _, other := range others {
		also = append(also, other.what)
	}
	for _, s := range main.faults {
		faults = append(faults, describe(&s))
	}
	return slices.Concat(when,
		field("likely:", strings.Split(main.cause, "\n")...),
		field("overlaps:", r.longestOverlaps()...),
		field("evidence:", append(strings.Split(main.how, "\n"), main.quotes...)...),
		field("time:", r.moment(main.at)),
		field("also:", also...),
		field("faults:", faults...))
}

// timeOfDay is the layout of a time that a reader looks for in logs.
const timeOfDay = "2006-01-02 15:04:05.000 Z07:00"

// moment returns a time of the run, with the time of day if the history has it.
func (r *Report) moment(t time.Duration) string {
	if started := r.history.Terms.Started; !started.IsZero() {
		return seconds(t) + ", which is " + started.Add(t).Format(timeOfDay)
	}
	return seconds(t)
}

// otherMoments says when the earliest violations happened, except for the one whose time the summary has.
func (r *Report) otherMoments() (lines []string) {
	main := r.mainDiagnoses(r.violations())
	for _, found := range r.mainDiagnoses(r.byTime()) {
		if found.at != main[0].at {
			lines = append(lines, fmt.Sprintf("%.200s: first seen at %s", found.what, r.moment(found.at)))
		}
	}
	return lines
}

func describe(s *history.Span) string {
	text := s.Event.F
	if len(s.Event.Targets) > 0 {
		text += " of " + short(s.Event.Targets)
	}
	text += " from " + seconds(s.From)
	if s.To != history.Never && s.To != s.From {
		text += " to " + seconds(s.To)
	}
	if s.Event.Msg != "" && s.Event.Msg != s.Event.F {
		text += " (" + s.Event.Msg + ")"
	}
	return text
}

func seconds(t time.Duration) string { return fmt.Sprintf("%.2fs", t.Seconds()) }
