package seats

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/internal/longtest"
)

func TestScaleInStopsAllVoters(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		l.add(7)
		l.stop(append(l.voters(), l.spares()[:4]...)...)
		l.healthy()
	})
}

func TestFirstStartLogsNoWarning(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(4)
		time.Sleep(15 * time.Second)
		if log := l.logged(); strings.Contains(log, "[WARN]") || strings.Contains(log, "[ERROR]") {
			l.Error("the log has a warning")
		}
	})
}

func TestRollouts(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		for _, surge := range []int{1, 0} {
			for _, old := range l.running {
				l.add(surge)
				l.stop(old)
				l.add(1 - surge)
			}
		}
		l.healthy()
	})
}

func TestFiveVotersShrinkToOneAndGrow(t *testing.T) {
	simulate(t, func(l *lab) {
		l.count = 5
		l.create(5)
		l.stop(l.voters()[:4]...)
		l.healthy()
		l.add(4)
		l.healthy()
	})
}

func TestDeadVotersAreReplaced(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(4)
		l.kill(l.voters()[0])
		l.settle(10 * time.Second)
		l.add(1)

		cut := l.voters()[0]
		heal := l.isolate(cut)
		l.settle(15*time.Second, cut)
		heal()
		l.healthy()
		if !slices.Contains(l.spares(), cut) {
			l.Error("the replaced voter is no spare")
		}
	})
}

// An autopilot that removes dead voters without a replacement ends up with a quorum of one.
func TestDeadVoterStaysWithoutReplacement(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		dead := l.voters()[1]
		l.kill(dead)
		time.Sleep(20 * time.Second)
		if members := l.voters()[0].local.status().Members; len(members) != 3 {
			l.Fatalf("members: %v", members)
		}
		emptied := dead.cfg
		emptied.Node.Dir += "-new"
		l.ready(l.start(emptied))
		l.healthy()
	})
}

func TestVoterRestartsWhileAnotherLosesItsDisk(t *testing.T) {
	for first := range 2 {
		simulate(t, func(l *lab) {
			l.create(3)
			restarted, wiped := l.voters()[first], l.voters()[2]
			began := time.Now()
			l.stop(restarted)
			if took := time.Since(began); took > 3*time.Second {
				l.Errorf("the shutdown took %v", took)
			}
			l.lose(wiped)
			emptied := wiped.cfg
			emptied.Node.Dir += "-new"
			l.ready(l.start(restarted.cfg), l.start(emptied))
			l.healthy()
		})
	}
}

// The second voter stops at each moment of the first one's shutdown.
func TestTwoOfThreeStopInTurn(t *testing.T) {
	longtest.Require(t)
	for _, delay := range []time.Duration{tick, successionTime - tick, successionTime, successionTime + tick, 3 * time.Second} {
		simulate(t, func(l *lab) {
			l.create(3)
			voters := l.voters()
			timer := time.AfterFunc(delay, voters[1].HandOver)
			defer timer.Stop()
			l.stop(voters[0])
			l.stop(voters[1])
			l.healthy()
		})
	}
}

func TestSecondReplicaIsNoPointOfFailure(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(1)
		l.add(1)
		time.Sleep(2 * catchUpPatience)
		l.kill(l.running[1])
		l.healthy()

		l.add(1)
		l.stop(l.running[0])
		l.healthy()

		l.add(1)
		l.add(1)
		l.kill(l.running[0])
		l.granting(15 * time.Second)
		if strings.Contains(l.logged(), "giving up the voter seat") {
			l.Error("a replica in reserve gave up its seat")
		}
	})
}

func TestReusedAddresses(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		reuse := func(name string) *replica {
			dead := l.voters()[1]
			l.kill(dead)
			cfg := l.config()
			cfg.Name = name
			cfg.Node.Listen = dead.cfg.Node.Listen
			cfg.Node.Advertise = dead.cfg.Node.Listen
			return l.start(cfg)
		}
		reuse("app")
		l.settle(15 * time.Second)

		other := reuse("other")
		created, err := other.Init(l.Context())
		l.must(err)
		cfg := l.config()
		cfg.Seeds = []string{other.cfg.Node.Listen}
		misled := l.start(cfg)
		l.add(1)
		l.settle(15*time.Second, other, misled)
		if !created.Created || len(other.local.status().Members) != 1 || misled.Lineage().ClusterID != "" {
			l.Errorf("the clusters mixed: %+v, %+v", other.local.status(), misled.Lineage())
		}
		time.Sleep(time.Minute) // every replica surveys the seeds
		for _, r := range l.running {
			if rival := r.advisor.rival(); rival != "" {
				l.Errorf("a cluster with another name counts as a rival: %s", rival)
			}
		}
	})
}

// The leader closes last, so a handover could only wait for voters that have exited.
func TestLastLeaderStopsWithoutAHandover(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		voters := l.voters()
		for _, r := range voters {
			r.stopWork()
			r.holder.Close(l.Context())
			r.HandOver()
		}
		waited := make(chan error)
		go func() { waited <- voters[0].Leave(l.Context()) }()
		l.stop(voters[1:]...)
		l.must(<-waited)
		began := time.Now()
		l.stop(voters[0])
		if took := time.Since(began); took >= tick/2 {
			l.Errorf("the leader took %v to stop", took)
		}
	})
}

func TestAllRestartWithNewNamesAndAddresses(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(4)
		old := l.running
		l.stop(old...)
		for _, r := range old {
			cfg := l.config()
			cfg.Node.Dir = r.cfg.Node.Dir
			l.start(cfg)
		}
		l.ready(l.running...)
		l.healthy()
	})
}

func TestVotersSpreadOverDomains(t *testing.T) {
	for _, count := range []int{3, 5} {
		simulate(t, func(l *lab) {
			l.count = count
			startIn := func(domains string) {
				for _, domain := range domains {
					cfg := l.config()
					cfg.Domain = string(domain)
					l.start(cfg)
				}
			}
			startIn(strings.Repeat("a", count))
			l.create(0)
			if problem := l.running[0].Seats().Problem; !strings.Contains(problem, `"a" has a majority`) {
				l.Errorf("problem: %q", problem)
			}
			startIn("bbc")
			l.until(50*time.Second, "no problem", func() bool { return l.running[0].Seats().Problem == "" })
			l.healthy()
			l.kill(l.running[:count]...)
			l.granting(20 * time.Second)
		})
	}
}

func TestFlappingReplicasStopReplacingEachOther(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(4)
		flappers := []*replica{l.voters()[1], l.spares()[0]}
		flap := func(rounds int) int {
			for i := range 2 * rounds {
				heal := l.isolate(flappers[i%2])
				time.Sleep(8 * time.Second)
				heal()
				time.Sleep(6 * time.Second)
			}
			return strings.Count(l.logged(), "adding a member")
		}
		if before, after := flap(3), flap(2); before < 4 || after != before {
			l.Errorf("%d members were added, and then %d more", before, after-before)
		}
		l.healthy()
	})
}

func TestUnreachableReplicaIsNotReady(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		cfg := l.config()
		cfg.Node.Advertise = "nowhere:1"
		unreachable := l.start(cfg)
		time.Sleep(5 * time.Second)
		l.refused(unreachable.Ready(), "no voter has reached this replica at nowhere:1 yet (last error: ")

		// This simulates a fault that began after a voter had reached the replica.
		unreachable.conn.reached.Store(true)
		// This simulates a check that was already running.
		(&discoveryLoop{cfg: &unreachable.cfg, local: unreachable.local, conn: unreachable.conn}).checkReach(l.Context())
		if !unreachable.conn.reached.Load() {
			l.Fatal("a failed check has cleared the mark")
		}
		l.kill(l.voters()[1])
		l.until(10*time.Second, "a seat", unreachable.conn.seated.Load)
		l.add(1)
		l.settle(20 * time.Second)
	})
}

func TestReplicaWithTooLongATTLIsNotReady(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		cfg := l.config()
		cfg.TTL = time.Minute
		r := l.start(cfg)
		time.Sleep(complainAfter + time.Second)
		const advice = "tenure cluster --largest-ttl 1m0s"
		l.refused(r.Ready(), advice)
		l.refused(errors.New(l.logged()), advice)

		l.must(l.voters()[0].local.node().Configure(l.Context(), tenure.ClusterChange{LargestTTL: cfg.TTL}))
		l.ready(r)
	})
}

func TestRemovalOfASeatedVoterIsRefused(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		voters := l.voters()
		operator := l.operator(voters[1])
		l.refused(operator.Remove(l.Context(), voters[2].ID()), "stop its replica instead")

		l.lose(voters[2])
		l.must(operator.Remove(l.Context(), voters[2].ID()))
	})
}

func TestClientsFindTheVotersThroughASpare(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(7)
		spare := l.spares()[0]
		spare.HandOver() // This keeps the spare from taking a seat.
		if members, err := l.operator(spare).Members(l.Context()); err != nil || len(members) != 3 {
			l.Errorf("members over HTTP: %v, %v", members, err)
		}
		c, err := client.Dial(client.Config{Addrs: []string{spare.cfg.Node.Advertise}, Network: l.net.Host("client")})
		l.must(err)
		defer c.Close()
		h, err := holder.New(holder.Config{Store: c, Replica: "client", Clock: tenure.MonotonicClock()})
		l.must(err)
		defer h.Close(l.Context())
		ctx, cancel := context.WithTimeout(l.Context(), 5*time.Second)
		defer cancel()
		lease, err := h.Acquire(ctx, "key")
		l.must(err)
		l.stop(l.voters()...)
		l.healthy()
		l.must(lease.AssertHeld())
	})
}

// SIGKILL can come at any step of a handover, for the old voter or for its successor.
func TestKillDuringHandOver(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(5)
		for step := range 12 {
			old := l.voters()[step/2%2]
			spares := l.spares()
			old.HandOver()
			time.Sleep(time.Duration(step/2)*tick + tick/2)
			if i := slices.IndexFunc(spares, func(r *replica) bool { return r.conn.seated.Load() }); step%2 == 1 && i >= 0 {
				l.kill(spares[i])
				l.stop(old)
			} else {
				l.kill(old)
			}
			l.settle(15 * time.Second)
			l.add(5 - len(l.running))
		}
		l.healthy()
	})
}

// TestChurn injects a fault into each handover. The seed chooses the faults, but not the
// goroutines' order. Replay one with: LONG_TESTS=1 go test -run 'TestChurn/SEED$'
func TestChurn(t *testing.T) {
	seeds := uint64(2)
	if longtest.Enabled() {
		seeds = 60
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			simulate(t, func(l *lab) { churn(l, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func churn(l *lab, random *rand.Rand) {
	l.count = 3 + 2*(random.IntN(4)/3)
	l.create(l.count)
	for range 5 {
		leaving := l.voters()
		random.Shuffle(len(leaving), func(i, j int) { leaving[i], leaving[j] = leaving[j], leaving[i] })
		leaving = leaving[:1+random.IntN(l.count)]
		l.add(l.count + len(leaving) + 1 - len(l.running))
		for _, r := range leaving {
			l.note("hand over", r)
			r.HandOver()
		}
		time.Sleep(time.Duration(random.IntN(1500)) * time.Millisecond)
		members := l.voters()
		victim := members[random.IntN(len(members))]
		outage := time.Duration(random.IntN(12000)) * time.Millisecond
		switch random.IntN(5) {
		case 0:
			l.kill(victim)
			leaving = without(leaving, victim)
		case 1:
			l.kill(victim)
			leaving = without(leaving, victim)
			time.Sleep(outage)
			again := victim.cfg
			again.Seeds = l.config().Seeds
			l.start(again)
		case 2:
			resume := l.pause(victim)
			time.Sleep(outage)
			resume()
		case 3:
			heal := l.isolate(victim)
			time.Sleep(outage)
			heal()
		case 4: // any split, in which gates may close
			side := slices.DeleteFunc(slices.Clone(l.running), func(r *replica) bool { return r != victim && random.IntN(2) == 0 })
			heal := l.isolate(side...)
			time.Sleep(outage)
			heal()
			for _, r := range l.running {
				r.own = nil
			}
		}
		l.stop(leaving...)
		l.settle(30 * time.Second)
	}
	l.healthy()
}

// The leader keeps its existing connections, so it remains the leader, but it cannot admit a member.
func TestRolloutStallsIfTheLeaderCannotConnect(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		leader := l.voters()[0]
		leader.host.exhausted.Store(true)
		fresh := l.startMany(1)[0]
		time.Sleep(30 * time.Second)
		l.refused(fresh.Ready(), "the leader "+leader.ID()+" at "+leader.cfg.Node.Advertise+" cannot connect")
		l.settle(time.Second)
		leader.host.exhausted.Store(false)
		l.ready(fresh)
	})
}

// A replica that takes a seat and never joins must not make another one look surplus.
func TestSpareIsNotReadyWhileASeatHasNoVoter(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(2)
		stuck := l.startMany(1)[0]
		l.must(stuck.local.lock(l.Context()))
		l.until(5*time.Second, "its seat", stuck.conn.seated.Load)
		fresh := l.startMany(1)[0]
		time.Sleep(joinPatience / 2)
		l.refused(fresh.Ready(), "of 3 seats have a voter")
		stuck.local.unlock()
		l.ready(fresh)
	})
}
