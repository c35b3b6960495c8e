package report

import (
	"fmt"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
)

// takingTurns is the cause of an overlap of lines. The lines cannot show whether each is a job of its own.
const takingTurns = "the lock did not keep the second replica out. But if each line is a job, and the replicas rightly take turns, " +
	"match a job's start with --work and its end with --done, each with a group for its ID. Without a line at the end, pass --once."

// outlastingLock is the cause of overlapping jobs of which one took longer than a lock lasts.
const outlastingLock = "the job outlasted its lock. Renew the lock while the job runs, and stop the job if a renewal fails."

// linesAsOps returns a worker's lines as operations, so that the page draws them like responses.
func linesAsOps(h *history.History) (ops []history.Op) {
	for i := range h.Events {
		if e := h.Events[i]; e.Kind == history.Work {
			e.Owner = e.Node
			ops = append(ops, history.Op{Invoke: &e, Complete: &e, Outcome: history.OK, Call: e.Sent, Return: e.T})
		}
	}
	return ops
}

// quoteLines is [diagnoser.symptom] for a worker.
func (d *diagnoser) quoteLines(v check.Violation) diagnosis {
	out := diagnosis{what: v.Sentence, how: v.Amount}
	for i, line := range v.Lines {
		op := d.byLine[line]
		out.quotes = append(out.quotes, fmt.Sprintf("%s at %s | %s", op.Invoke.Node, seconds(op.Return), op.Invoke.Msg))
		out.requests = append(out.requests, request{Op: op, label: op.Invoke.Msg, wrong: i == len(v.Lines)-1})
	}
	switch v.Rule {
	case "K1":
		out.cause = takingTurns
	case "K2":
		out.cause = noRecovery
	case "K4":
		if v.From-out.requests[0].Call > d.Terms.TTL*3/4 {
			out.cause = outlastingLock
		}
	}
	return out
}

func (r *Report) isWorker() bool { return r.history.Terms.Tell(history.TellsWork) }
