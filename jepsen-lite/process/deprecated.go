package process

import "example.com/tenure/jepsen-lite/history"

// Progress counts what a run has done so far.
//
// Deprecated: Use [history.Progress].
type Progress = history.Progress

// Stall is the fault recorded when the host delays a process.
//
// Deprecated: Use [history.Stall].
const Stall = history.Stall

// Tells lists what the arena can record.
//
// Deprecated: Use the Tells method of the plan.
func Tells() []string {
	return []string{
		history.TellsOps, history.TellsGates, history.TellsData, history.TellsLog, history.TellsWatch, history.TellsSums, history.TellsLeaks,
	}
}
