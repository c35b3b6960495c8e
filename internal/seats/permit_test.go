package seats

import (
	"context"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/longtest"
)

// defaultPermit is the permit of an unchallenged record with the default largest TTL.
const defaultPermit = 27 * time.Second

// witnesses makes each replica hold a key for as long as it can, and fails the test if the gates of
// two clusters are ever open together.
type witnesses struct {
	storeLab
	mu     sync.Mutex
	leases map[*holder.Lease]string // Each lease maps to the cluster that granted it.
}

func (l storeLab) witness() *witnesses {
	w := &witnesses{storeLab: l, leases: make(map[*holder.Lease]string)}
	w.add(l.running...)
	return w
}

func (w *witnesses) add(replicas ...*replica) {
	for _, r := range replicas {
		go w.hold(r)
	}
}

func (w *witnesses) hold(r *replica) {
	ctx := r.life.ctx
	for ctx.Err() == nil {
		cluster := r.Lineage().ClusterID
		sleep(ctx, 2*tick) // the client follows the view
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		lease, err := r.holder.Acquire(attempt, "witness/"+r.holder.Owner(), holder.Presence)
		cancel()
		if err != nil {
			continue
		}
		for ; r.Lineage().ClusterID == cluster && lease.Err() == nil && ctx.Err() == nil; sleep(ctx, tick) {
			w.check(lease, cluster)
		}
		w.mu.Lock()
		_, checked := w.leases[lease]
		w.mu.Unlock()
		if !checked {
			lease.Release(ctx)
		}
	}
}

func (w *witnesses) check(lease *holder.Lease, cluster string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leases[lease] = cluster
	for other, otherCluster := range w.leases {
		if otherCluster != cluster && other.AssertHeld() == nil && lease.AssertHeld() == nil && !w.Failed() {
			w.Errorf("%s of cluster %s and %s of cluster %s are open together", lease.Key(), cluster, other.Key(), otherCluster)
		}
	}
}

func (l storeLab) forgetOwnKeys() {
	for _, r := range l.running {
		r.own = nil
	}
}

// awaitSuccessor returns how long the record took to name another cluster.
func (l storeLab) awaitSuccessor(old string, limit time.Duration) time.Duration {
	l.Helper()
	began := time.Now()
	l.until(limit, "a successor", func() bool { return l.store.record().ClusterID != old })
	return time.Since(began)
}

// The voters keep granting in their partition, and compete for the shared key.
func TestCutOffVotersCloseTheirGates(t *testing.T) {
	for name, cut := range map[string]func(*memoryStore, []string){
		"no store":  func(s *memoryStore, hosts []string) { s.cut = hosts },
		"no writes": func(s *memoryStore, hosts []string) { s.muted = hosts },
	} {
		t.Run(name, func(t *testing.T) {
			simulateWithStore(t, func(l storeLab) {
				old := l.deploy(4)
				l.witness()
				voters := l.voters()
				l.forgetOwnKeys()
				l.store.set(func() { cut(l.store, hostsOf(voters)) })
				heal := l.isolate(voters...)
				l.awaitSuccessor(old, serveAgain)
				l.granting(15 * time.Second)
				time.Sleep(holder.DefaultTTL)
				heal()
				l.store.set(func() { cut(l.store, nil) })
				l.agreed(15 * time.Second)
				l.recovered(old, 15*time.Second)
			})
		})
	}
}

func TestPermitCountsFromBeforeTheRead(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.deploy(1)
		own := l.running[0].own
		work := own.Context()
		const delay = 8 * time.Second
		l.store.set(func() { l.store.readDelay = delay })
		time.Sleep(time.Minute)
		if err := work.Err(); err != nil {
			l.Fatalf("a slow store has closed a gate: %v", err)
		}
		l.store.set(func() { l.store.down = true })
		time.Sleep(delay)
		var lastRead time.Time
		l.store.set(func() { lastRead = l.store.lastRead })
		<-work.Done()
		if open := time.Since(lastRead); open > defaultPermit || open < defaultPermit-time.Second {
			l.Errorf("the gate closed %v after the last read, want %v", open, defaultPermit)
		}
	})
}

func TestShortOutageClosesNoGate(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		cluster := l.deploy(4)
		var work []context.Context
		for _, r := range l.running {
			work = append(work, r.own.Context())
		}
		outage := func(length time.Duration) {
			l.store.set(func() { l.store.down = true })
			time.Sleep(length)
			l.store.set(func() { l.store.down = false })
		}
		for range 3 { // each begins at another point between two reads
			outage(20 * time.Second)
			time.Sleep(2*readInterval + 700*time.Millisecond)
		}
		for _, ctx := range work {
			l.must(context.Cause(ctx))
		}
		outage(defaultPermit)
		for i, ctx := range work {
			l.refused(context.Cause(ctx), "the store has not recently confirmed")
			if problem := l.running[i].Seats().Problem; !strings.Contains(problem, "cannot use the store's record") {
				l.Errorf("the status says %q", problem)
			}
		}
		time.Sleep(2*readInterval + time.Second)
		for _, r := range l.running {
			l.must(r.own.AssertHeld())
		}
		l.kept(cluster)
	})
}

func TestReplicaWithoutPermitsKeepsTheWait(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(3)
		l.ready(l.start(l.config()))
		l.until(15*time.Second, "no mark", func() bool { return !l.store.record().Permits })
		l.stop(l.running[3])
		l.awaitMark()
		l.store.unpermitted.Store(true) // a member that the seeds do not list
		l.until(15*time.Second, "no mark", func() bool { return !l.store.record().Permits })
		l.kill(l.running...)
		l.launchMany(1)
		l.awaitSuccessor(old, serveAgain)
		if waited := l.granting(time.Minute); waited < DefaultLargestTTL-time.Second {
			l.Errorf("granted after %v", waited)
		}
	})
}

// Release 0.7.0 has shorter rounds, and drops the field that it does not know.
func TestRoundOfAnOlderReleaseKeepsTheWait(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(1)
		l.kill(l.running...)
		l.store.set(func() {
			l.store.stored = []byte(strings.Replace(string(l.store.stored), `"permits":true`, `"challenge":2`, 1))
		})
		l.launchMany(1)
		l.awaitSuccessor(old, serveAgain)
		if waited := l.granting(time.Minute); waited < DefaultLargestTTL-time.Second {
			l.Errorf("granted after %v", waited)
		}
	})
}

// The operator is wrong: the old voter runs, and has just read the record.
func TestManualRecoveryOutlastsThePermits(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		launch := func() *replica {
			cfg := l.config()
			cfg.Node.LargestTTL = holder.DefaultTTL
			return l.launch(cfg)
		}
		voter := launch()
		l.ready(voter)
		heal := l.isolate(voter)
		defer heal()
		fresh := launch()
		w := l.witness()
		time.Sleep(shortestRound + urgentReads)
		l.store.set(func() {
			l.store.onSwap = func(_ string, next record, _ bool) error {
				if len(next.Predecessors) > 0 {
					l.store.cut = []string{voter.host.name}
				}
				return nil
			}
		})
		_, err := l.recover(fresh, httpapi.RecoverRequest{})
		l.must(err)
		time.Sleep(30 * time.Second)
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(w.leases) != 2 {
			l.Errorf("%d witnesses had a lease, want 2", len(w.leases))
		}
	})
}

// TestNoOverlapInAnyPartition cuts random replicas off from the others and from the store. Replay
// a seed's faults with: LONG_TESTS=1 go test -run 'TestNoOverlapInAnyPartition/SEED$'
func TestNoOverlapInAnyPartition(t *testing.T) {
	eachSeed(t, func(l storeLab, random *rand.Rand) {
		l.deploy(4)
		w := l.witness()
		l.forgetOwnKeys()
		some := func() []*replica {
			return slices.DeleteFunc(slices.Clone(l.running), func(*replica) bool { return random.IntN(2) == 0 })
		}
		for range 3 {
			apart := some()
			if random.IntN(2) == 0 {
				apart = l.voters()
			}
			heal := func() {}
			if len(apart) > 0 {
				heal = l.isolate(apart...)
			}
			l.store.set(func() {
				l.store.cut = hostsOf(some())
				l.store.muted = hostsOf(apart)
				l.store.readDelay = time.Duration(random.IntN(3)) * 900 * time.Millisecond
			})
			time.Sleep(time.Duration(20+random.IntN(40)) * time.Second)
			if random.IntN(3) == 0 {
				l.kill(l.running[random.IntN(len(l.running))])
				w.add(l.launchMany(1)...)
			}
			heal()
		}
		l.store.set(func() { l.store.cut, l.store.muted, l.store.readDelay = nil, nil, 0 })
		l.granting(strayPatience + serveAgain)
		l.agreed(serveAgain)
		l.healthy()
	})
}

func TestSurvivorWithAFailingDiskGivesWay(t *testing.T) {
	longtest.Require(t)
	for name, fail := range map[string]func(storeLab, *replica){
		"cannot write": func(l storeLab, r *replica) { // a name that long fails as a full disk does
			l.must(r.local.lock(l.Context()))
			defer r.local.unlock()
			l.must(os.Remove(r.local.dir.path("FORMAT")))
			r.local.dir += directory(strings.Repeat("x", 300))
		},
		"hangs": func(l storeLab, r *replica) { l.must(r.local.lock(l.Context())) },
	} {
		t.Run(name, func(t *testing.T) {
			simulateWithStore(t, func(l storeLab) {
				old := l.deploy(4)
				l.lose(l.voters()[:2]...)
				fail(l, l.voters()[0])
				l.awaitSuccessor(old, serveAgain+spareDeference+shortestRound)
				l.granting(15 * time.Second)
			})
		})
	}
}

func TestFrozenVotersDelayNoRecovery(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(4)
		frozen := l.voters()
		l.kill(frozen...)
		for _, r := range frozen {
			defer l.impersonate(r.cfg.Node.Advertise, stayFrozen)()
		}
		l.granting(serveAgain + 3*statusTimeout)
		if r := l.store.record(); r.ClusterID == old {
			l.Errorf("the record is %s", r.stored)
		}
	})
}

func TestStrayReplicaOutlastsAnOutageOfTheFleet(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		cluster := l.deploy(1)
		voter := l.running[0]
		cfg := l.config()
		cfg.Seeds = nil
		l.isolate(voter)
		stray := l.launch(cfg)
		time.Sleep(10 * time.Second)
		l.refused(stray.Ready(), "this replica has never reached it")
		time.Sleep(longestStop)
		l.cutFromStore(voter)
		time.Sleep(2 * time.Minute)
		l.cutFromStore()
		time.Sleep(3 * readInterval)
		l.kill(stray)
		l.kept(cluster)
	})
}

// The stray replica starts during the outage, so it cannot distinguish the fleet from a lost one.
func TestFleetReturnsAfterAnUnreachableSuccessor(t *testing.T) {
	longtest.Require(t)
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(3)
		fleet := l.running
		l.witness()
		l.forgetOwnKeys()
		l.cutFromStore(fleet...)
		stray := l.launch(l.config())
		l.isolate(stray)
		l.awaitSuccessor(old, serveAgain)
		l.cutFromStore()
		time.Sleep(30 * time.Second)
		for _, r := range fleet {
			l.refused(r.CheckFollowed(), "has replaced this replica's")
		}
		successor := l.store.record().ClusterID
		l.kill(stray)
		l.recovered(successor, strayPatience+serveAgain)
		for _, r := range fleet {
			l.must(r.CheckFollowed())
		}
	})
}

func TestCutOffReplicaDoesNotAdviseARecovery(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		alone := l.voters()[1]
		l.isolate(alone)
		cfg := l.config()
		cfg.Seeds = []string{"stale:1"}
		emptied := l.start(cfg)
		time.Sleep(complainAfter)
		for _, r := range []*replica{alone, emptied} {
			l.refused(r.Ready(), "read the status of another replica")
			if strings.Contains(r.Ready().Error(), "tenure recover") {
				l.Errorf("%s advises: %v", r.ID(), r.Ready())
			}
		}
	})
}

// No replica may recover while the voter is frozen, so no recovery counts as overdue afterwards.
func TestSurvivorLeadsAfterALongRefusal(t *testing.T) {
	longtest.Require(t)
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(6)
		l.store.unpermitted.Store(true)
		l.until(15*time.Second, "no mark", func() bool { return !l.store.record().Permits })
		voters := l.voters()
		l.lose(voters[:2]...)
		thaw := l.impersonate(voters[0].cfg.Node.Advertise, stayFrozen)
		time.Sleep(2 * time.Minute)
		thaw()
		l.awaitSuccessor(old, time.Minute)
		l.agreed(15 * time.Second)
		if !strings.Contains(l.logged(), voters[2].host.name+": recovered the cluster") {
			l.Error("a spare has recovered the cluster without the survivor's records")
		}
	})
}
