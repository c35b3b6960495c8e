// Package history records the changes of ownership that a node applies.
//
// History is diagnostic. It is outside the state machine, is never synced, and never
// delays the log. Events are stored in blocks, and each block states the range of
// log indexes that it covers. Whatever loses events (retention, an installed
// snapshot, a failing disk) therefore leaves a range without a block, which queries
// report as a gap.
package history

import (
	"time"

	"example.com/tenure/fsm"
)

// A Cause says what changed the ownership of a key.
type Cause string

// The causes.
const (
	Acquired  Cause = "acquired"  // the key was free
	Takeover  Cause = "takeover"  // the previous tenure had expired
	Handover  Cause = "handover"  // the previous owner named its successor
	Released  Cause = "released"  // by the owner, or on its behalf
	Expired   Cause = "expired"   // the cluster removed an expired tenure
	Forgotten Cause = "forgotten" // the tenure continues, but the key's stored data is dead
	Gap       Cause = "gap"       // changes between Since and Time are unknown
)

// An Event is a change of a key, or a gap. Its JSON is that of the HTTP API.
type Event struct {
	Time  time.Time `json:"time"` // by the wall clock of the leader at that time
	Index uint64    `json:"index"`
	Cause Cause     `json:"cause"`
	// Reason is why a fleet moved or released the tenant, if its keys say so.
	Reason string `json:"reason,omitempty"`
	Key    string `json:"key,omitempty"`
	From   Tenure `json:"from,omitzero"` // before the change
	To     Tenure `json:"to,omitzero"`   // after the change
	// Since is the start of a gap. It is zero if nothing earlier is recorded.
	Since time.Time `json:"since,omitzero"`
}

// A Tenure is an owner and its epoch. The zero Tenure means that the key is free.
type Tenure struct {
	Owner string `json:"owner"`
	Epoch uint64 `json:"epoch"`
}

// Explain describes the cause for an operator.
func (e Event) Explain() string {
	text := string(e.Cause)
	switch {
	case e.Cause == Gap && e.Since.IsZero():
		text += ": no earlier history on this node"
	case e.Cause == Gap:
		text += ": not recorded since " + e.Since.Format(time.RFC3339)
	case e.Cause == Takeover:
		text += ": the lease had expired"
	case e.Reason != "":
		text += ": " + e.Reason
	}
	return text
}

// set fills in the change that a result describes, and reports whether there is one.
func (e *Event) set(r *fsm.Result) bool {
	current := Tenure{r.Record.Owner, r.Record.Epoch}
	switch {
	case r.Code == fsm.Granted:
		e.Cause, e.From, e.To = Acquired, Tenure{r.Previous.Owner, r.Previous.Epoch}, current
		if r.Kind == fsm.Release {
			e.Cause = Handover
		} else if r.Previous.Epoch != 0 {
			e.Cause = Takeover
		}
	case r.Code == fsm.Released:
		e.Cause, e.From, e.To = Released, current, Tenure{}
		if r.Expired {
			e.Cause = Expired
		}
	case r.Code == fsm.Forgotten && !r.Repeated:
		e.Cause, e.From, e.To = Forgotten, current, current
	default:
		return false
	}
	e.Key = r.Record.Key
	return true
}
