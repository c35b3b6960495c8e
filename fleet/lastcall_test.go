package fleet_test

import (
	"testing"
	"time"

	"example.com/tenure/fleet"
)

func TestLastCallPrecedesTheDeadlineOfADrain(t *testing.T) {
	for name, c := range map[string]struct{ patience, deadline, want time.Duration }{
		"a deadline":           {0, time.Minute, 58 * time.Second},
		"a short deadline":     {0, 4 * time.Second, 5 * time.Second},
		"no deadline":          {0, 0, 5 * time.Second},
		"an explicit Patience": {8 * time.Second, time.Minute, 8 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			configure := onDemand(fleet.Demand{}, func(cfg *fleet.Config[*book]) { cfg.Patience = c.patience })
			inWorld(t, 2, 0, configure, func(w *world, all []*replica) {
				began := time.Now()
				if c.deadline == 0 {
					w.must(all[0].Drain(w.Context()))
				} else {
					all[0].drainWithin(c.deadline)
				}
				<-all[0].LastCall().Done()
				if took := time.Since(began); took < c.want || took > c.want+time.Second {
					w.Errorf("the last call came after %v, want %v", took, c.want)
				}
			})
		})
	}
}
