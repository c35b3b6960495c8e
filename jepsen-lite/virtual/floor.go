package virtual

import (
	"context"

	"example.com/tenure"
	"example.com/tenure/jepsen-lite/plan"
)

// moveFloor lets the forgotten floor move until the fault is healed. Either change
// can fail under other faults; the checkers read the outcome from the log.
func (a *arena) moveFloor(_ *plan.Fault, names []string) func() {
	return each(names, func(name string) func() {
		a.configure(name, tenure.ClusterChange{StoresKnown: true})
		return func() { a.configure(name, tenure.ClusterChange{StopFloor: true}) }
	})
}

func (a *arena) configure(name string, change tenure.ClusterChange) {
	n, _ := a.nodes[name].running()
	if n == nil || a.restored.Load() { // after a restore, a key with data may have no record
		a.note("the forgotten floor is unchanged: " + name + " is down or restored")
		return
	}
	ctx, cancel := context.WithTimeout(a.ctx, changeTakes)
	defer cancel()
	if err := n.Configure(ctx, change); err != nil {
		a.note("change the forgotten floor: " + err.Error())
	}
}
