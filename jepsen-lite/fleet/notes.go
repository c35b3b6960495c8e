package fleet

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// waiting reports what the run waits for, after 4 s and then every 10 s, until done is called.
func (s *supervisor) waiting(what string, limit time.Duration) (done func()) {
	start := time.Now()
	s.rec.lastFailure.Store(nil)
	return background(context.Background(), func(ctx context.Context) {
		for wait := 4 * time.Second; nemesis.Sleep(ctx, wait); wait = 10 * time.Second {
			last := ""
			if e := s.rec.lastFailure.Swap(nil); e != nil {
				last = fmt.Sprintf("; last error, for %s through %s: %.200s", e.Key, e.Node, e.Msg)
			}
			s.cfg.Logf("waiting for %s (%v, limit %v)%s", what, time.Since(start).Round(time.Second), limit, last)
			if err := s.checkServers(); err != nil {
				s.cfg.Logf("%v", err)
			}
		}
	})
}

// checkServers reports a server that its relay cannot connect to. A replica sees only that the
// relay resets its connection, which suggests a fault of the service.
func (s *supervisor) checkServers() error {
	for _, name := range slices.Sorted(maps.Keys(s.cfg.Relays)) {
		if s.reached(name) {
			continue
		}
		conn, err := net.DialTimeout("tcp", s.cfg.Relays[name], time.Second)
		if err != nil {
			return fmt.Errorf("the relay %s cannot connect to its server: %w; start the server, or correct --relay or Config.Relays", name, err)
		}
		_ = conn.Close()
	}
	return nil
}

// reached reports whether any replica has connected to a server through its relay.
func (s *supervisor) reached(server string) bool {
	return slices.ContainsFunc(s.replicas, func(r Replica) bool { return s.relays.Dialed(r.Name, server) })
}

// noteUntested records the checks, scenarios and faults that the run leaves out.
func (a *Arena) noteUntested(p *plan.Plan) {
	if p.PowerLoss {
		a.rec.untested("disks: none fills up, slows down or fails. A power failure spares overwritten blocks, renames, and all files outside {dir} and {shared}")
	} else {
		a.rec.untested("disks: none fills up, slows down or fails, and unsynced data survives every kill. To lose it, use --power-loss or Config.PowerLoss")
	}
	a.rec.untested("clocks: none jumps or drifts, and all replicas share one")
	missing := make(map[string][]string) // by reason
	for _, kind := range plan.KindsOf(plan.Fleet) {
		why := a.off[kind]
		if why == "" && !slices.Contains(a.kinds, kind) {
			why = "not selected by --faults or Config.Faults"
		} else if why == "" && !slices.Contains(p.Needs(), kind) {
			why = "this seed does not inject them at random moments, although its scenarios may use them. Use --runs for more seeds"
		}
		missing[why] = append(missing[why], kind)
	}
	for _, s := range [][2]string{{plan.LateWrite, plan.PauseHolder}, {plan.Overlap, plan.PauseHolder}, {plan.Crash, plan.KillHolder}, {plan.LateRenewal, plan.Partition}, {plan.LostResponse, plan.Reset}, {plan.LostSession, plan.HalfOpen}} {
		switch scenario, kind := s[0], s[1]; {
		case slices.Contains(p.Aimed, scenario):
		case len(a.cfg.Relays) == 0 && (scenario == plan.LostResponse || scenario == plan.LostSession): // a note below covers them
		case len(a.fleet.replicas) < 2:
			a.rec.untested("scenario %s: it needs at least two replicas", scenario)
		case !slices.Contains(a.kinds, kind):
			a.rec.untested("scenario %s: it needs the fault %s", scenario, kind)
		default:
			a.rec.untested("scenario %s: not in the plan. Raise --duration or Config.Duration to 30s", scenario)
		}
	}
	switch {
	case slices.Contains(p.Aimed, plan.Rollout), slices.Contains(p.Aimed, plan.Upgrade):
	case a.off[plan.Rollout] != "":
		a.rec.untested("scenario %s: %s", plan.Rollout, a.off[plan.Rollout])
	case len(a.fleet.replicas) < 2:
		a.rec.untested("scenario %s, so no shutdown code ran: it needs at least two replicas", plan.Rollout)
	default:
		a.rec.untested("scenario %s, so no shutdown code ran: add %[1]s to --faults or Config.Faults, or omit them and run for at least 30s", plan.Rollout)
	}
	if len(a.cfg.Servers) > 0 && !slices.Contains(p.Aimed, plan.ServerRestart) {
		a.rec.untested("scenario %s, which shows a server that forgets its locks: it is turned off, or not in the plan", plan.ServerRestart)
	}
	if len(a.cfg.Servers) > 0 && !slices.Contains(p.Aimed, plan.ServerOutage) {
		a.rec.untested("scenario %s, which shows how a replica handles a series of errors: it is turned off, or not in the plan", plan.ServerOutage)
	}
	if len(a.cfg.Relays) > 0 && !slices.Contains(p.Aimed, plan.AcquireCrash) {
		a.rec.untested("scenario %s: it needs two replicas, the faults partition and kill, and a run of 30s", plan.AcquireCrash)
	}
	if a.cfg.Done != nil && len(a.cfg.Relays) > 0 && !slices.Contains(p.Aimed, plan.Waiters) {
		a.rec.untested("scenario %s: it needs two replicas, the fault partition, and a run of 30s", plan.Waiters)
	}
	delete(missing, "")
	for _, why := range slices.Sorted(maps.Keys(missing)) {
		a.rec.untested("faults %s: %s", strings.Join(missing[why], ", "), why)
	}
	relays := slices.Sorted(maps.Keys(a.cfg.Relays))
	if !slices.ContainsFunc(relays, func(name string) bool { return name != plan.ClusterRelay }) {
		a.rec.untested("broken connections to a store, which reveal unsafe retries. If the store is a server, put it behind --relay or Config.Relays")
	}
	for _, name := range relays {
		if !a.fleet.reached(name) {
			a.rec.untested("network faults on the way to %s: no replica has dialed its relay. Use {relay:%[1]s} or Replica.Relays", name)
		}
	}
}
