package seats

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/node"
)

// defaultRound is a round of a challenge with the default largest TTL.
const defaultRound = 16 * time.Second

// slowlyNoTenants delays an init until all other replicas have begun theirs.
func slowlyNoTenants(context.Context) (uint64, error) {
	time.Sleep(3 * time.Second)
	return 0, nil
}

func TestAutomaticCreation(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.store.set(func() { l.store.down = true })
		for _, blind := range []bool{false, true, true} {
			cfg := l.config()
			cfg.StoredEpoch = slowlyNoTenants
			if blind {
				cfg.Seeds = nil
			}
			l.launch(cfg)
		}
		time.Sleep(20 * time.Second)
		l.refused(l.running[0].Ready(), "automatic recovery waits: cannot use the store's record")

		l.store.set(func() { l.store.down = false })
		l.until(10*time.Second, "a record", func() bool { return !l.store.record().absent() })
		time.Sleep(10 * time.Second)
		cluster := l.store.record().ClusterID
		for _, r := range l.running {
			if own := r.local.status().ClusterID; own != "" && own != cluster {
				l.Errorf("%s has cluster %s beside %s", r.ID(), own, cluster)
			}
		}
		if n := strings.Count(l.logged(), "created the cluster"); n != 1 {
			l.Errorf("%d replicas created a cluster", n)
		}
	})
}

// With a volume for each replica in place of a shared store, no record chooses between them.
func TestUnsharedStoresGetOneCluster(t *testing.T) {
	simulate(t, func(l *lab) {
		for range 3 {
			cfg := l.config()
			useStore(&cfg, new(memoryStore), cfg.Node.ID)
			cfg.StoredEpoch = slowlyNoTenants
			l.start(cfg)
		}
		l.ready(l.running...)
		l.healthy()
	})
}

func TestAutomaticCreationLogsNoWarning(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.deploy(4)
		before := l.store.record()
		time.Sleep(40 * time.Second)
		if log := l.logged(); strings.Contains(log, "[WARN]") || strings.Contains(log, "[ERROR]") {
			l.Error("the log has a warning")
		}
		if after := l.store.record(); after.Nonce != before.Nonce || l.running[0].Seats().Problem != "" {
			l.Errorf("a healthy fleet wrote %s, and has the problem %q", after.stored, l.running[0].Seats().Problem)
		}
	})
}

func TestUsedStoreWithoutRecordNeedsAnOperator(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		cfg := l.config()
		cfg.StoredEpoch = func(context.Context) (uint64, error) { return 1 << 41, nil }
		r := l.launch(cfg)
		time.Sleep(2 * time.Minute)
		l.refused(r.Ready(), "the store has tenants")

		result, err := l.recover(r, httpapi.RecoverRequest{OldCluster: UnknownCluster, LargestTTLMillis: 10_000})
		l.must(err)
		if got := l.store.record(); got.ClusterID != result.ClusterID || got.HighestEpoch <= 1<<41 {
			l.Errorf("after %+v, the record is %s", result, got.stored)
		}
		l.granting(challengeRounds*shortestRound + 5*time.Second)
	})
}

func TestAnotherFleetsRecordChangesNothing(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.deploy(1)
		l.lose(l.running...)
		before := l.store.record()
		cfg := l.config()
		cfg.Name = "other"
		r := l.launch(cfg)
		time.Sleep(2 * time.Minute)
		l.refused(r.Ready(), `wrong store: it records a cluster of the fleet "app"`)
		_, err := r.Init(l.Context())
		l.refused(err, "wrong store")
		_, err = l.recover(r, httpapi.RecoverRequest{})
		l.refused(err, "wrong store")
		if after := l.store.record(); after.Nonce != before.Nonce {
			l.Errorf("the record became %s", after.stored)
		}
	})
}

// The clock contributes nothing to the epochs here, and each replica has only the record.
func TestAutomaticRecoveryAfterTheLossOfEverything(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.deploy(3)
		const raised = 50 * time.Second
		l.must(l.voters()[0].local.node().Configure(l.Context(), tenure.ClusterChange{LargestTTL: raised}))
		time.Sleep(readInterval + time.Second)
		for range 2 {
			old := l.store.record().ClusterID
			l.kill(l.running...)
			fresh := l.launchMany(3)
			time.Sleep(10 * time.Second)
			l.refused(fresh[0].Ready(), "automatic recovery replaces cluster "+old+" in 4")
			if waited := 10*time.Second + l.awaitSuccessor(old, raised); waited < raised+readInterval {
				l.Errorf("replaced after %v", waited)
			}
			l.recovered(old, 5*time.Second)
		}
	})
}

func TestReportedEpochRisesWithARecovery(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.deploy(1)
		l.kill(l.running...)
		old := l.store.record()
		fresh := l.launchMany(1)[0]
		for deadline := time.Now().Add(time.Minute); fresh.Ready() != nil && time.Now().Before(deadline); {
			time.Sleep(time.Millisecond)
			if s := fresh.Seats(); len(s.Predecessors) > 0 && s.HighestEpoch <= old.HighestEpoch {
				l.Fatalf("the new cluster reports the epoch %d, after %d", s.HighestEpoch, old.HighestEpoch)
			}
		}
		l.must(fresh.Ready())
	})
}

// The first successor is lost before any of its voters has updated the record.
func TestRecordHasTheBaseOfAClusterThatNeverConfirmedIt(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(1)
		l.kill(l.running...)
		l.launchMany(1)
		l.until(40*time.Second, "a successor", func() bool { return l.store.record().ClusterID != old })
		l.cutFromStore(l.running...)
		l.granting(time.Minute)
		l.kill(l.running...)
		l.launchMany(1)
		l.recovered(old, serveAgain)
	})
}

func TestAutomaticRecoveryKeepsTheSurvivor(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(6)
		spare := l.spares()[0]
		lease, err := spare.holder.Acquire(l.Context(), "forgotten")
		l.must(err)
		_, err = lease.Forget(l.Context())
		l.must(err)
		time.Sleep(tick)
		lost := l.voters()[:2]
		l.lose(lost...)
		l.recovered(old, serveAgain)
		if view, err := spare.Client().Get(l.Context(), "forgotten"); err != nil || view.Record.ForgottenAtEpoch != lease.Epoch() {
			l.Errorf("the forgotten key: %+v, %v", view, err)
		}
		for _, r := range lost {
			cfg := r.cfg
			cfg.Seeds = nil
			if back := l.launch(cfg); back.local.status().ClusterID != "" {
				l.Errorf("%s has resumed its old cluster", back.ID())
			}
		}
	})
}

// Reading the store's epochs takes longer than a round, as a slow disk can.
func TestSlowRecoveryKeepsItsTurn(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(1)
		l.kill(l.running...)
		var recoveries atomic.Int32
		for range 3 {
			cfg := l.config()
			cfg.StoredEpoch = func(context.Context) (uint64, error) {
				recoveries.Add(1)
				time.Sleep(storeTimeout - time.Second)
				return 1 << 41, nil
			}
			l.launch(cfg)
		}
		l.recovered(old, serveAgain+storeTimeout)
		if r := l.store.record(); recoveries.Load() != 1 || r.HighestEpoch <= 1<<41 {
			l.Errorf("%d recoveries began, and the record is %s", recoveries.Load(), r.stored)
		}
	})
}

// A spare still knows the old cluster, and the restored one cannot record itself during its wait.
func TestRestoredClusterTakesTheRecord(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(4)
		var backup bytes.Buffer
		_, err := l.voters()[0].local.node().Backup(l.Context(), &backup)
		l.must(err)
		l.lose(l.voters()...)
		cfg := l.config()
		restored, err := node.Restore(l.Context(), bytes.NewReader(backup.Bytes()), node.RestoreConfig{ID: cfg.Node.ID, Dir: cfg.Node.Dir, EpochAbove: 1000, Network: surveyed{}})
		l.must(err)
		r := l.launch(cfg)
		r.store.bound.Store(false)
		l.until(40*time.Second, "the end of its wait", func() bool { return r.Ready() == nil })
		time.Sleep(tick)
		l.refused(r.CheckRecord(l.Context()), "the store records another cluster, "+old)
		l.until(time.Minute, "its record", func() bool { return r.CheckRecord(l.Context()) == nil })
		if got := l.agreed(10 * time.Second); got != restored.ClusterID {
			l.Errorf("cluster %s has replaced the restored one", got)
		}
	})
}

func TestOperatorsRecoveryClaimsTheRecord(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(3)
		l.lose(l.running...)
		fresh := l.launchMany(3)[0]
		_, err := fresh.Init(l.Context())
		l.refused(err, "the store records cluster")
		time.Sleep(defaultRound + urgentReads) // the recorded cluster could still be starting
		l.store.set(func() { l.store.readOnly = true })
		_, err = l.recover(fresh, httpapi.RecoverRequest{})
		l.refused(err, "read-only")
		l.store.set(func() { l.store.readOnly = false })
		_, err = l.recover(fresh, httpapi.RecoverRequest{})
		l.must(err)
		l.recovered(old, 40*time.Second)
	})
}

// The survivor has claimed the record, but its node is still closed.
func TestOperatorDoesNotReplaceAClusterThatIsStarting(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(4)
		spare := l.spares()[0]
		l.lose(l.voters()[:2]...)
		replacement := l.launch(l.config())
		l.awaitRound(challengeRounds)
		l.store.set(func() { l.store.swapDelay = recordSwapTimeout / 2 })
		l.until(time.Minute, "a successor", func() bool { return l.store.record().ClusterID != old })
		l.store.set(func() { l.store.swapDelay = 0 })
		successor := l.store.record().ClusterID
		latecomer := l.launch(l.config())
		for range 2 { // the second command finds a replica that has already read the claim
			for _, r := range []*replica{spare, replacement, latecomer} {
				_, err := l.recover(r, httpapi.RecoverRequest{})
				l.refused(err, "may still be starting")
			}
			time.Sleep(urgentReads)
		}
		l.granting(serveAgain)
		l.kept(successor)
	})
}

func TestIsolatedReplicasReplaceNoCluster(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		cluster := l.deploy(4)
		heal := l.isolate(l.voters()[1], l.spares()[0])
		l.isolate(l.launch(l.config()))
		time.Sleep(2 * time.Minute)
		l.kill(l.running[4])
		heal()
		l.kept(cluster)
	})
}

// The outage begins right after a write of the isolated replica, which no voter has seen.
func TestStoreOutageReplacesNoCluster(t *testing.T) {
	lengths := []time.Duration{9 * time.Second, 19 * time.Second}
	if longtest.Enabled() {
		lengths = append(lengths, 10*time.Second, 20*time.Second, 21*time.Second, 5*time.Minute)
	}
	for _, readOnly := range []bool{true, false} {
		simulateWithStore(t, func(l storeLab) {
			cluster := l.deploy(4)
			heal := l.isolate(l.spares()[0])
			for _, length := range lengths {
				l.store.set(func() {
					l.store.onSwap = func(_ string, next record, applied bool) error {
						if applied && next.Challenge > 0 {
							l.store.readOnly, l.store.down = readOnly, !readOnly
						}
						return nil
					}
				})
				l.awaitRound(1)
				time.Sleep(length)
				ask := tenure.Ask{Key: fmt.Sprint("during/", length), RequestID: "r", TTL: time.Second}
				l.must(l.voters()[0].Client().Acquire(l.Context(), tenure.AcquireRequest{Owner: "test/1", Asks: []tenure.Ask{ask}})[0].Err)
				if length > 19*time.Second { // the voters' permits can end before their connections return
					l.forgetOwnKeys()
				}
				l.cutFromStore(l.voters()...) // their connections return last
				l.store.set(func() { l.store.readOnly, l.store.down, l.store.onSwap = false, false, nil })
				time.Sleep(2 * time.Second)
				l.cutFromStore()
				l.until(15*time.Second, "no challenge", func() bool { return l.store.record().Challenge == 0 })
			}
			heal()
			l.kept(cluster)
		})
	}
}

// The voters lose the store first, and the challenger only during the last round.
func TestOutageInTheLastRoundReplacesNoCluster(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		cluster := l.deploy(4)
		challenger := l.spares()[0]
		heal := l.isolate(challenger)
		l.cutFromStore(l.voters()...)
		l.forgetOwnKeys() // their permits end
		l.awaitRound(challengeRounds)
		time.Sleep(3 * urgentReads) // the round begins when the challenger has read its own write
		l.store.set(func() { l.store.down = true })
		time.Sleep(2 * defaultRound)
		l.store.set(func() { l.store.down = false })
		l.awaitRound(challengeRounds + 1)
		if challenger.local.status().Seats.Operating {
			l.Fatal("a recovery began without another round")
		}
		time.Sleep(3 * time.Second) // the voters' connections return last
		l.cutFromStore()
		l.until(15*time.Second, "no challenge", func() bool { return l.store.record().Challenge == 0 })
		heal()
		l.kept(cluster)
	})
}

// A voter that responds after the reservation still prevents the recovery.
func TestLateResponseStopsARecovery(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		cluster := l.deploy(4)
		heal := l.isolate(l.spares()[0])
		l.cutFromStore(l.voters()...)
		l.forgetOwnKeys() // their permits end
		l.store.set(func() {
			response := l.store.stored
			l.store.onSwap = func(_ string, next record, applied bool) error {
				if applied && next.Challenge > challengeRounds {
					l.store.stored, l.store.cut = response, nil
				}
				return nil
			}
		})
		time.Sleep(time.Minute)
		heal()
		l.kept(cluster)
	})
}

// The other environment gets the address of a dead voter, where the first environment still expects that
// voter.
func TestEnvironmentOnADumpReplacesNoCluster(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		cluster := l.deploy(3)
		dead := l.voters()[1]
		l.kill(dead)
		cfg := l.config()
		cfg.Seeds = nil
		useStore(&cfg, &memoryStore{stored: l.store.record().stored}, "staging")
		cfg.StoredEpoch = noTenants
		cfg.Node.Listen, cfg.Node.Advertise = dead.cfg.Node.Listen, dead.cfg.Node.Listen
		heal := l.isolate(dead)
		staging := l.start(cfg)
		staging.stopWork()
		l.until(time.Minute, "its recovery", func() bool { return slices.Contains(staging.Lineage().Predecessors, cluster) })
		if s := staging.Seats(); s.Recorded != s.ClusterID {
			l.Errorf("the new cluster %s reports that its store records %s, so it looks like a rival", s.ClusterID, s.Recorded)
		}
		heal()
		time.Sleep(30 * time.Second)

		l.running = without(l.running, staging)
		defer l.kill(staging)
		restarted := l.voters()
		if len(restarted) == 0 {
			l.Fatal("the voters have yielded to the other environment")
		}
		l.lose(restarted...)
		for _, r := range restarted {
			l.launch(r.cfg)
		}
		fresh := l.config()
		fresh.Seeds = []string{restarted[0].cfg.Node.Advertise}
		l.launch(fresh)
		l.kept(cluster)
		for _, r := range restarted {
			if problem := r.advisor.rival(); problem != "" {
				l.Errorf("problem: %s", problem)
			}
		}

		// A seed that leads to the other environment misleads a new replica, but it serves nothing there.
		fresh = l.config()
		fresh.Seeds = []string{staging.cfg.Node.Advertise}
		l.net.Cut(fresh.Node.ID, dead.host.name)
		misled := l.launch(fresh)
		misled.stopWork()
		l.net.Heal(fresh.Node.ID, dead.host.name)
		l.until(10*time.Second, "a cluster", func() bool { return misled.Lineage().ClusterID != "" })
		l.refused(misled.CheckRecord(l.Context()), "the store records another cluster, "+cluster)
		l.until(time.Minute, "it follows the record", func() bool { return misled.Lineage().ClusterID == cluster })
		l.kill(misled)

		l.lose(l.running[:2]...)
		l.until(serveAgain, "a successor", func() bool { return l.store.record().ClusterID != cluster })
	})
}

func TestRolloutRecordsAnExistingCluster(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.create(3)
		cluster := l.running[0].Lineage().ClusterID
		for _, old := range l.running {
			l.ready(l.launchMany(1)...)
			l.stop(old)
		}
		time.Sleep(readInterval)
		l.kept(cluster)
		l.lose(l.running[:2]...)
		l.recovered(cluster, serveAgain)
	})
}

// After a restore of the cluster or of the store, the record names a cluster that is gone.
func TestWorkingClusterClaimsAnOutdatedRecord(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		cluster := l.deploy(3)
		l.store.set(func() {
			l.store.stored = []byte(strings.Replace(string(l.store.stored), cluster, strings.Repeat("0", 32), 1))
		})
		time.Sleep(readInterval + time.Second)
		l.refused(errors.New(l.voters()[0].Seats().Problem), "the store records another cluster")
		own := l.running[0].own
		var closed time.Duration
		for range time.Minute / tick {
			time.Sleep(tick)
			if own.AssertHeld() != nil {
				closed += tick
			}
		}
		if closed == 0 || closed > 15*time.Second {
			l.Errorf("the gate was closed for %v, want one short pause", closed)
		}
		l.forgetOwnKeys()
		l.kept(cluster)
	})
}

func TestKillAtEachStepOfARecovery(t *testing.T) {
	const swaps = challengeRounds + 2 // The reservation and the claim add one swap each.
	for step := range 2*swaps + 2 {
		for _, keepsDisk := range []bool{true, false} {
			if !longtest.Enabled() && (step != 2*swaps-1 || !keepsDisk) {
				continue
			}
			t.Run(fmt.Sprint(step, keepsDisk), func(t *testing.T) {
				simulateWithStore(t, func(l storeLab) { killAtStep(l, step, 2*swaps, keepsDisk) })
			})
		}
	}
}

// killAtStep kills the replica that is about to swap the record, or that has just swapped it. The
// steps after those come once the new cluster has started, and once it has worked for a while.
func killAtStep(l storeLab, step, storeSteps int, keepsDisk bool) {
	old := l.deploy(4)
	var name atomic.Pointer[string]
	seen := 0
	l.store.set(func() {
		l.store.onSwap = func(host string, _ record, _ bool) error {
			seen++
			if seen-1 != min(step, storeSteps-1) {
				return nil
			}
			name.Store(&host)
			if step < storeSteps {
				return errors.New("killed")
			}
			return nil
		}
	})
	l.lose(l.voters()[:2]...)
	l.until(time.Minute, "the step", func() bool { return name.Load() != nil })
	time.Sleep(time.Duration(max(step-storeSteps, 0)) * DefaultLargestTTL)
	victim := l.running[slices.IndexFunc(l.running, func(r *replica) bool { return r.host.name == *name.Load() })]
	l.kill(victim)
	if keepsDisk {
		l.launch(victim.cfg)
	} else {
		l.launchMany(1)
	}
	l.recovered(old, serveAgain+defaultRound)
}

// The challengers cannot see each other, so only the record chooses between them.
func TestConcurrentChallengersLeaveOneCluster(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(3)
		l.lose(l.running...)
		var heals []func()
		for _, r := range l.launchMany(5) {
			heals = append(heals, l.isolate(r))
		}
		time.Sleep(2 * time.Minute)
		if r := l.store.record(); len(r.Predecessors) != 1 || len(l.voters()) != 1 {
			l.Errorf("%d replicas have a cluster, and the record is %s", len(l.voters()), r.stored)
		}
		for _, heal := range heals {
			heal()
		}
		l.recovered(old, 15*time.Second)
	})
}

// TestChurnWithoutOperator loses majorities again and again. Replay a seed's faults with:
// LONG_TESTS=1 go test -run 'TestChurnWithoutOperator/SEED$'
func TestChurnWithoutOperator(t *testing.T) { eachSeed(t, churnWithoutOperator) }

func eachSeed(t *testing.T, scenario func(storeLab, *rand.Rand)) {
	seeds := uint64(1)
	if longtest.Enabled() {
		seeds = 30
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			simulateWithStore(t, func(l storeLab) { scenario(l, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func churnWithoutOperator(l storeLab, random *rand.Rand) {
	l.deploy(4)
	w := l.witness()
	for range 6 {
		victims := slices.DeleteFunc(slices.Clone(l.running), func(*replica) bool { return random.IntN(3) == 0 })
		outage := time.Duration(random.IntN(45_000)) * time.Millisecond
		switch random.IntN(5) {
		case 0: // The replicas are replaced.
			l.kill(victims...)
			w.add(l.launchMany(len(victims))...)
			time.Sleep(outage)
		case 1: // The replicas restart with their disks.
			l.kill(victims...)
			time.Sleep(outage)
			for _, r := range victims {
				cfg := r.cfg
				cfg.Seeds = l.config().Seeds
				w.add(l.launch(cfg))
			}
		case 2:
			heal := l.isolate(l.running[:1+random.IntN(len(l.running))]...)
			time.Sleep(outage)
			heal()
		case 3:
			l.store.set(func() { l.store.down = true })
			time.Sleep(outage)
			l.store.set(func() { l.store.down = false })
		case 4:
			l.store.set(func() { l.store.readOnly = true })
			time.Sleep(outage)
			l.store.set(func() { l.store.readOnly = false })
		}
	}
	for _, r := range l.running {
		r.own = nil
	}
	l.granting(serveAgain + defaultRound)
	l.agreed(15 * time.Second)
	l.healthy()
}
