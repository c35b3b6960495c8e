package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// linesAsOps returns a worker's lines as operations, so that the page draws them like responses.
func linesAsOps(h *history.History) (ops []history.Op) {
	for i := range h.Events {
		if e := &h.Events[i]; e.Kind == history.Work {
			ops = append(ops, history.Op{Invoke: e, Complete: e, Outcome: history.OK, Call: e.Sent, Return: e.T})
		}
	}
	return ops
}

// An overlap is a period in which two replicas worked on one key.
type overlap struct {
	check.Violation
	workers []string
	fault   *suspect
}

func (d *diagnoser) newOverlap(v check.Violation) overlap {
	workers := []string{d.byLine[v.Lines[0]].Invoke.Node, d.byLine[v.Lines[1]].Invoke.Node}
	slices.Sort(workers)
	return overlap{v, workers, d.suspectAt(v.From, workers...)}
}

// overlaps returns all overlaps of a worker, the longest first.
func (d *diagnoser) overlaps(findings []check.Finding) (all []overlap) {
	for _, f := range findings {
		for _, v := range f.Overlaps {
			all = append(all, d.newOverlap(v))
		}
	}
	slices.SortStableFunc(all, func(a, b overlap) int { return cmp.Compare(b.To-b.From, a.To-a.From) })
	return all
}

// priority is lowest for the overlaps that say most about their cause. An overlap before the first fault explains all
// others. One after a restart often shows only that an old owner has never stopped.
func (o overlap) priority() int {
	if o.fault == nil {
		return -1
	}
	return rank(o.fault.Event.F != plan.KillHolder && o.fault.Event.F != plan.Rollout)
}

// longestOverlaps lists the longest overlap of each scenario, so that one mistake does not hide another.
func (r *Report) longestOverlaps() (lines []string) {
	var scenarios, parts []string
	for _, o := range r.overlaps {
		if name := o.fault.scenario(); !slices.Contains(scenarios, name) {
			scenarios = append(scenarios, name)
			parts = append(parts, fmt.Sprintf("%.1fs after %s", (o.To-o.From).Seconds(), name))
		}
	}
	for pair := range slices.Chunk(parts, 2) {
		lines = append(lines, strings.Join(pair, ", "))
	}
	return lines
}

// excusedOverlaps lists the overlaps of jobs that are no violation, each with its reason.
func (r *Report) excusedOverlaps() (lines []string) {
	for _, f := range r.Judgement.Findings {
		if f.Reason != "" && (f.Verdict == check.Valid || f.Verdict == check.Violated) && f.Checker == "work" {
			lines = indent("excused: ", strings.Split(f.Reason, "\n"))
		}
	}
	return lines
}

// quoteLines is [diagnoser.symptom] for a worker.
func (d *diagnoser) quoteLines(v check.Violation) diagnosis {
	out := diagnosis{what: v.Sentence, how: v.Amount}
	for i, line := range v.Lines {
		op := d.byLine[line]
		out.quotes = append(out.quotes, fmt.Sprintf("%s at %s | %s", op.Invoke.Node, seconds(op.Return), op.Invoke.Msg))
		out.requests = append(out.requests, request{Op: op, label: op.Invoke.Msg, wrong: i == len(v.Lines)-1})
	}
	if v.Rule != "K1" && v.Rule != "K4" {
		return out
	}
	o := d.newOverlap(v)
	out.began = v.From
	out.fault = o.fault
	out.cause = d.whyOverlap(o)
	if v.Rule == "K1" {
		length := out.requests[len(out.requests)-1].Return - v.From
		worked := strings.TrimSuffix("worked on "+v.Key, " on work") // that key stands for a pattern without a group
		out.what = fmt.Sprintf("%s both %s for at least %.1fs", strings.Join(o.workers, " and "), worked, length.Seconds())
	}
	return out
}

// whyOverlap chooses the likely cause of an overlap by its fault.
func (d *diagnoser) whyOverlap(o overlap) string {
	jobs := d.Terms.Done
	switch {
	case jobs && o.From-d.byLine[o.Lines[0]].Call > d.Terms.TTL*3/4:
		return outlastingLock
	case o.fault == nil && !jobs:
		return noExclusion + takingTurns
	case o.fault == nil, o.fault.To < o.From-recentTTLs*d.Terms.TTL:
		return noExclusion
	case o.fault.Event.Msg == plan.Waiters:
		return expiredWaiter
	case o.fault.Event.Msg == plan.LateGrant:
		return expiredGrant
	case o.fault.Event.Msg == plan.ServerOutage:
		return noResponse
	case jobs && o.fault.Event.F == plan.PauseHolder:
		return blindRelease
	case !o.fault.involved && replicaName.MatchString(o.fault.victim):
		return bystander
	}
	return strings.Replace(faultWords[o.fault.Event.F].cause, "the old owner", o.fault.victim, 1)
}

func (r *Report) isWorker() bool { return r.history.Terms.Tell(history.TellsWork) }
