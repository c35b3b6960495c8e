package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// summaryItems limits the violations, or reasons, that a summary describes. A violation
// takes four lines, so a summary has at most 15.
const summaryItems = 3

// summary returns the lines with which every report starts.
func (r *Report) summary() []string {
	var lines []string
	switch r.Judgement.Verdict {
	case check.Violated:
		lines = r.violationSummary()
	case check.Unknown:
		lines = []string{"UNKNOWN: no violation was found, but the run did not test enough"}
		reasons := slices.Concat(r.notes(history.NotAchieved), r.Judgement.Reasons, r.lastError())
		for _, reason := range reasons[max(0, len(reasons)-4*summaryItems):] {
			lines = append(lines, "  "+reason)
		}
	default:
		lines = []string{fmt.Sprintf("VALID: no violation in %d operations", len(r.history.Ops))}
		if r.isFleet() && r.history.Terms.Coverage[check.AimedTakeovers] == 0 {
			lines = append(lines, "  the plan required no takeover: that needs two replicas, and pauses or kills")
		}
		for _, note := range r.notes(history.NotAchieved) {
			lines = append(lines, "  not tested: "+note)
		}
		return lines[:min(len(lines), 1+summaryItems)]
	}
	if replay := r.history.Terms.Replay; replay != "" {
		lines = append(lines, "replay: "+replay)
	}
	return lines
}

// isFleet reports whether the history is that of a service's clients.
func (r *Report) isFleet() bool {
	ops := r.history.Ops
	return r.history.Terms.Arena == plan.Fleet || len(ops) > 0 && ops[0].Invoke.F == history.Put
}

// notes returns the distinct messages of the notes of one kind.
func (r *Report) notes(f string) (messages []string) {
	for i := range r.history.Events {
		if e := &r.history.Events[i]; e.Kind == history.Note && e.F == f && !slices.Contains(messages, e.Msg) {
			messages = append(messages, e.Msg)
		}
	}
	return messages
}

// lastError describes the last failed write, if too few were acknowledged.
func (r *Report) lastError() []string {
	starved := func(c check.Covered) bool { return c.Name == check.AcknowledgedPercent && c.Seen < c.Wanted }
	if slices.ContainsFunc(r.Judgement.Coverage, starved) {
		for _, op := range slices.Backward(r.history.Ops) {
			if op.Invoke.F == history.Put && op.Outcome != history.OK && op.Complete != nil && !strings.Contains(op.Complete.Msg, "context canceled") {
				return []string{fmt.Sprintf("last failed write, through %s: %.200s", op.Invoke.Node, op.Complete.Msg)}
			}
		}
	}
	return nil
}

// violationSummary describes the earliest violation of each likely mistake.
func (r *Report) violationSummary() []string {
	violations := r.Judgement.Violations()
	slices.SortStableFunc(violations, func(a, b check.Violation) int { return cmp.Compare(a.To, b.To) })
	total := len(violations)
	for _, f := range r.Judgement.Findings {
		total += f.More
	}
	first := violations[0]
	header := fmt.Sprintf("VIOLATION %s/%s in seed %d", first.Checker, first.Rule, r.history.Terms.Seed)
	if total > 1 {
		header += fmt.Sprintf(", and %d more", total-1)
	}
	lines := []string{header}
	var seen, keys []string
	d := newDiagnoser(r.history)
	for _, v := range violations {
		if slices.Contains(keys, v.Key) { // probably a consequence of the key's first violation
			continue
		}
		keys = append(keys, v.Key)
		found := d.diagnose(v)
		if slices.Contains(seen, found.mistake) || len(seen) == summaryItems {
			continue
		}
		seen = append(seen, found.mistake)
		lines = append(lines, fmt.Sprintf("%d. %s", len(seen), found.what))
		if found.how != "" {
			lines = append(lines, "   "+found.how)
		}
		lines = append(lines, "   after:  "+describe(found.fault), "   likely: "+found.mistake)
	}
	return lines
}

func describe(s *history.Span) string {
	if s == nil {
		return "no fault"
	}
	text := fmt.Sprintf("%s of %s from %s", s.Event.F, short(s.Event.Targets), seconds(s.From))
	if s.To != history.Never {
		text += " to " + seconds(s.To)
	}
	if s.Event.Msg != "" {
		text += " (" + s.Event.Msg + ")"
	}
	return text
}

func seconds(t time.Duration) string { return fmt.Sprintf("%.2fs", t.Seconds()) }
