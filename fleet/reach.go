package fleet

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

const (
	// firstProbe gives replicas that start together time to start their servers.
	firstProbe = 15 * time.Second
	// probeEvery is the pause between rounds of probes, and probeAgain is the pause after a failure.
	probeEvery   = 5 * time.Second
	probeAgain   = time.Second
	probeTimeout = 3 * time.Second
	// probeFailures is how many consecutive failures lead to a report.
	probeFailures = 3
	// maxCrashWait limits the wait for a crashed replica to become overdue.
	maxCrashWait = 10 * time.Second
)

// An outage is a run of failed probes of one replica.
type outage struct {
	began    time.Time
	probes   int
	reported bool
	err      error // of the latest probe
}

// reportable reports whether an outage has lasted long enough. A replica with
// tenants must have renewed its leases meanwhile, or it may simply have crashed.
func (f *Fleet[T]) reportable(owner string, o outage) bool {
	empty := read(f, func(t *state.Table) bool { return len(t.Peer(owner).Tenants) == 0 })
	return o.probes >= probeFailures && (empty || time.Since(o.began) >= min(f.cfg.TTL, maxCrashWait))
}

// watchReach probes some peers and reports those that it cannot reach. A replica can renew its leases while
// its port is dead. state.Table decides from all replicas' reports whether a peer counts as unreachable.
func (f *Fleet[T]) watchReach() {
	var signs task.Signs
	var failures map[string]outage // by owner
	due := time.Now().Add(firstProbe)
	task.Sleep(f.leaving, probeAgain)
	probed, _, wasThorough := f.probeTargets() // a later change starts a round immediately
	var alone isolation
	for task.Sleep(f.leaving, probeAgain); !f.leaves(); task.Tick(f.leaving, probeAgain) {
		owners, targets, thorough := f.probeTargets()
		if len(failures) == 0 && time.Now().Before(due) && slices.Equal(owners, probed) && thorough == wasThorough {
			continue
		}
		probed, wasThorough, due = owners, thorough, time.Now().Add(probeEvery)
		began := time.Now()
		// After a failure, all targets get the same probe. Otherwise a fault of every
		// replica would appear only at those with a request in progress.
		errs := f.probeAll(targets, thorough || len(failures) > 0)
		if f.leaves() {
			return // the reports last through the drain
		}
		// A replica that reaches none of its targets may be the one at fault.
		isolated := !slices.Contains(errs, nil)
		f.noteIsolation(&alone, targets, errs)
		before, reports := failures, []string(nil)
		failures = make(map[string]outage)
		for i, owner := range owners {
			to, o := targets[i].Owner, before[owner]
			if errs[i] == nil && o.reported {
				f.cfg.Logger.Info("replica is reachable again", "replica", to.Replica)
			}
			if errs[i] == nil || isolated {
				continue
			}
			o.began, o.probes = cmp.Or(o.began, began), o.probes+1
			o.err = errs[i]
			if !o.reported && f.reportable(owner, o) {
				o.reported = true
				f.cfg.Logger.Warn("replica is unreachable; check its server and Config.Addr", "replica", to.Replica, "addr", to.Addr, "error", errs[i])
			}
			failures[owner] = o
			if o.reported {
				reports = append(reports, f.keys.Unreachable(f.me, owner))
			}
		}
		outages := failures
		f.peers.outages.Store(&outages)
		// Earlier reports last until the member key shows the isolation. A new replica
		// needs one or the other to know that the fault is not its own.
		if alone.rounds == 0 || alone.rounds > probeFailures {
			signs.Set(f.leaving, f.work, f.holder, reports)
		}
	}
}

// An isolation is a run of rounds in which no target was reachable.
type isolation struct {
	rounds int
	// announced is the time of the last failed round while the member key shows the isolation. Otherwise it
	// is zero.
	announced time.Time
}

// noteIsolation makes a lasting isolation known to the operator and to new replicas. The member key keeps
// showing the isolation a little after its end, for the new replica whose arrival has ended it.
func (f *Fleet[T]) noteIsolation(i *isolation, targets []*ElsewhereError, errs []error) {
	if len(errs) == 0 || slices.Contains(errs, nil) {
		i.rounds = 0
		if !i.announced.IsZero() && time.Since(i.announced) > 2*probeEvery {
			i.announced = time.Time{}
			f.setAttr(state.AttrCutOff, "0")
		}
		f.noteLink("probe", nil)
		return
	}
	to := targets[0].Owner
	f.noteLink("probe", explainLink("reaches no other replica, such as "+to.Replica, to.Addr, errs[0]))
	i.rounds++
	if i.rounds == probeFailures {
		f.cfg.Logger.Warn("no probed replica is reachable; check the network and Config.Addr", "error", errs[0])
		f.setAttr(state.AttrCutOff, "1")
	}
	if i.rounds >= probeFailures {
		i.announced = time.Now()
	}
}

// probeTargets returns the replicas to probe. Only a replica that forwards requests
// notices handlers that hang, so any report makes all probes thorough. That confirms
// the report, or shows that the fault affects every replica.
func (f *Fleet[T]) probeTargets() (owners []string, targets []*ElsewhereError, thorough bool) {
	f.tenants.WithTable(func(t *state.Table) {
		for _, p := range t.ProbeTargets(f.me) {
			owners, targets = append(owners, p.Owner), append(targets, elsewhere("", p))
		}
		thorough = t.AnyReport()
	})
	return owners, targets, thorough
}

func (f *Fleet[T]) probeAll(targets []*ElsewhereError, thorough bool) []error {
	ctx, cancel := context.WithTimeout(f.leaving, probeTimeout)
	defer cancel()
	errs := make([]error, len(targets))
	var probes sync.WaitGroup
	for i, to := range targets {
		if f.relayed(to) {
			errs[i] = errRelayed
			continue
		}
		probes.Go(func() { errs[i] = f.probe(ctx, to, thorough) })
	}
	probes.Wait()
	return errs
}
