package check

import (
	"slices"

	"example.com/tenure/jepsen-lite/history"
)

// Coverage of plans with aimed scenarios. These rows follow [Rows] in the table, and
// only if the plan requires them.
const (
	AimedTakeovers      = "aimed_takeovers"      // kinds of scenarios in which a pause or a kill led to a takeover and a read
	AcknowledgedPercent = "acknowledged_percent" // of the writes sent while no fault was active
)

func coverAimed(h *history.History) []Covered {
	var rows []Covered
	if wanted := h.Terms.Coverage[AimedTakeovers]; wanted > 0 {
		achieved := make(map[string]bool)
		for i := range h.Events {
			if e := &h.Events[i]; e.Kind == history.Note && e.F == history.Achieved {
				achieved[e.Msg] = true
			}
		}
		rows = append(rows, Covered{AimedTakeovers, len(achieved), wanted})
	}
	if wanted := h.Terms.Coverage[AcknowledgedPercent]; wanted > 0 {
		rows = append(rows, Covered{AcknowledgedPercent, acknowledgedPercent(h), wanted})
	}
	return rows
}

func acknowledgedPercent(h *history.History) int {
	start, _ := h.PhaseStart(history.PhaseSafety)
	faults := slices.DeleteFunc(slices.Clone(h.Faults), func(s history.Span) bool { return s.Event.F == history.Stall })
	sent, acknowledged, faultyUntil := 0, 0, start
	for i := range h.Ops {
		op := &h.Ops[i]
		for ; len(faults) > 0 && faults[0].From <= op.Call; faults = faults[1:] {
			faultyUntil = max(faultyUntil, faults[0].To)
		}
		if op.Invoke.F == history.Put && op.Call >= faultyUntil {
			sent++
			if op.Outcome == history.OK {
				acknowledged++
			}
		}
	}
	return 100 * acknowledged / max(1, sent)
}
