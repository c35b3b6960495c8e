package fleet

import (
	"context"
	"slices"
	"sync"
	"time"

	"example.com/tenure/internal/fleet/task"
)

const (
	// firstProbe gives replicas that start together time to start their servers.
	firstProbe = 15 * time.Second
	// probeEvery is the pause between rounds of probes, and probeAgain that after a failure.
	probeEvery   = 5 * time.Second
	probeAgain   = time.Second
	probeTimeout = 3 * time.Second
	// probeFailures is how many consecutive failures lead to a report.
	probeFailures = 3
)

// watchReach probes some peers and reports those that it cannot reach. A replica
// can renew its leases while its port is dead. The table weighs the reports.
func (f *Fleet[T]) watchReach() {
	var signs task.Signs
	var failures map[string]int // consecutive ones, by owner
	due := time.Now().Add(firstProbe)
	task.Sleep(f.leaving, probeAgain)
	probed, _ := f.probeTargets() // a later change starts a round immediately
	isolatedRounds := 0
	for task.Sleep(f.leaving, probeAgain); !f.leaves(); task.Sleep(f.leaving, probeAgain) {
		owners, targets := f.probeTargets()
		if len(failures) == 0 && time.Now().Before(due) && slices.Equal(owners, probed) {
			continue
		}
		probed, due = owners, time.Now().Add(probeEvery)
		errs := f.probeAll(targets)
		if f.leaves() {
			return // the reports last through the drain
		}
		// A replica that reaches none of its targets may be the one at fault.
		isolated := !slices.Contains(errs, nil)
		if !isolated || len(errs) == 0 {
			isolatedRounds = 0
		} else if isolatedRounds++; isolatedRounds == probeFailures {
			f.cfg.Logger.Warn("no probed replica is reachable; check the network and Config.Addr", "error", errs[0])
		}
		before, reports := failures, []string(nil)
		failures = make(map[string]int)
		for i, owner := range owners {
			to := targets[i].Owner
			switch {
			case errs[i] == nil && before[owner] >= probeFailures:
				f.cfg.Logger.Info("replica is reachable again", "replica", to.Replica)
			case errs[i] != nil && !isolated:
				failures[owner] = before[owner] + 1
			}
			if failures[owner] == probeFailures {
				f.cfg.Logger.Warn("replica is unreachable; check its server and Config.Addr", "replica", to.Replica, "addr", to.Addr, "error", errs[i])
			}
			if failures[owner] >= probeFailures {
				reports = append(reports, f.keys.Unreachable(f.me, owner))
			}
		}
		signs.Set(f.leaving, f.work, f.holder, reports)
	}
}

func (f *Fleet[T]) probeTargets() (owners []string, targets []*ElsewhereError) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, p := range f.table.ProbeTargets(f.me) {
		owners, targets = append(owners, p.Owner), append(targets, elsewhere("", p))
	}
	return owners, targets
}

func (f *Fleet[T]) probeAll(targets []*ElsewhereError) []error {
	ctx, cancel := context.WithTimeout(f.leaving, probeTimeout)
	defer cancel()
	errs := make([]error, len(targets))
	var probes sync.WaitGroup
	for i, to := range targets {
		probes.Go(func() { errs[i] = f.probe(ctx, to) })
	}
	probes.Wait()
	return errs
}
