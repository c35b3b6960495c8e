package check

import (
	"fmt"

	"example.com/tenure/jepsen-lite/history"
)

// A run needs this much acknowledged work, and this much of it must wake its tenant.
const fewestAlarms, fewestWakes = 10, 3

// alarms checks tenants' alarms. R1: acknowledged work runs. R2: no work runs before its
// time on its owner's wall clock.
var alarms = Checker{
	Name:  "alarms",
	Sees:  "acknowledged work whose alarm never runs, and an alarm that runs early",
	Blind: "lateness, repeated runs, cancelled work and steps of the wall clock",
	Needs: history.TellsAlarms,
	Whole: true,
	check: checkAlarms,
}

func workID(e *history.Event) string { return e.Key + " " + e.Until.String() }

func checkAlarms(h *history.History, f *Finding) {
	var acknowledged []*history.Event
	ran, requested := make(map[string]*history.Event), make(map[tenureID]bool)
	for i := range h.Events {
		switch e := &h.Events[i]; {
		case e.Kind != history.Alarm:
		case e.F == history.Scheduled:
			acknowledged, requested[tenureID{e.Key, e.Owner, e.Epoch}] = append(acknowledged, e), true
		case e.Reading < e.Until:
			f.violate(Violation{
				Rule: "R2", Claim: ClaimB, Key: e.Key,
				Sentence: fmt.Sprintf("%s ran an alarm of %s at %s, %v before its time", e.Owner, e.Key, at(e.T), e.Until-e.Reading),
			}, e)
			fallthrough
		default:
			ran[workID(e)] = e
		}
	}
	wakes := 0
	for _, ack := range acknowledged {
		if run := ran[workID(ack)]; run == nil {
			f.neverRan(h, ack)
		} else if !requested[tenureID{run.Key, run.Owner, run.Epoch}] {
			wakes++
		}
	}
	if f.Looked = len(acknowledged); h.Terms.Tell(history.TellsAlarms) && (f.Looked < fewestAlarms || wakes < fewestWakes) {
		f.unknown("%d alarms were acknowledged and %d woke their tenant; a run needs %d and %d", f.Looked, wakes, fewestAlarms, fewestWakes)
	}
}

// neverRan is R1. The backoff after failures can last as long as the failures did.
func (f *Finding) neverRan(h *history.History, ack *history.Event) {
	healed, phased := h.PhaseStart(history.PhaseLiveness)
	due := ack.T + max(0, ack.Until-ack.Reading)
	deadline := healed + (healed - due).Abs() + h.Terms.Available + stalled(h, healed, h.Last())
	if !phased || h.Terms.Available == 0 || h.Last() < deadline {
		f.unknown("the run ended at %s, before the deadline for an alarm of %s", at(h.Last()), ack.Key)
		return
	}
	f.violate(Violation{
		Rule: "R1", Claim: ClaimB, Key: ack.Key, From: ack.T, To: deadline,
		Sentence: fmt.Sprintf("%s acknowledged work in %s at %s, due at %s, and its alarm had not run by %s",
			ack.Owner, ack.Key, at(ack.T), at(due), at(h.Last())),
	}, ack)
}
