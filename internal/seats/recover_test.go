package seats

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/launch"
	"example.com/tenure/node"
)

func (l *lab) recover(r *replica, req httpapi.RecoverRequest) (httpapi.RecoverResponse, error) {
	ctx, cancel := context.WithTimeout(l.Context(), time.Minute)
	defer cancel()
	req.OldClusterIsGone = true
	return l.operator(r).Recover(ctx, req)
}

// lose kills replicas, and waits until the others have noticed.
func (l *lab) lose(replicas ...*replica) {
	l.kill(replicas...)
	time.Sleep(staleAfter + time.Second)
	for _, r := range l.running {
		r.own = nil
	}
}

func TestOnlyAnOperatorCreatesACluster(t *testing.T) {
	simulate(t, func(l *lab) {
		l.startMany(3)
		time.Sleep(time.Minute)
		l.refused(l.running[0].Ready(), "tenure init --addr r1:1")

		var created atomic.Int32
		var calls sync.WaitGroup
		for _, r := range l.running {
			r.cfg.StoredEpoch = func(context.Context) (uint64, error) {
				time.Sleep(time.Second) // all have surveyed the others by then
				return 0, nil
			}
			calls.Go(func() {
				result, err := l.operator(r).Init(l.Context())
				if err != nil {
					l.Error(err)
				}
				if result.Created {
					created.Add(1)
				}
			})
		}
		calls.Wait()
		if created.Load() != 1 {
			l.Fatalf("%d calls created a cluster", created.Load())
		}
		l.healthy()
	})
}

func TestRecoveryKeepsTheNewestSurvivor(t *testing.T) {
	simulate(t, func(l *lab) {
		l.count = 5
		l.create(6)
		voters := l.voters()
		spare := l.spares()[0]
		_, err := l.recover(spare, httpapi.RecoverRequest{})
		l.refused(err, "nothing was changed")

		behind, newest := voters[3], voters[4]
		l.kill(behind)
		lease, err := spare.holder.Acquire(l.Context(), "forgotten")
		l.must(err)
		_, err = lease.Forget(l.Context())
		l.must(err)
		time.Sleep(tick)
		l.lose(voters[:3]...)
		behind = l.start(behind.cfg)
		time.Sleep(complainAfter + time.Second)
		l.refused(errors.New(l.logged()), "tenure recover --addr "+spare.cfg.Node.Advertise)
		l.refused(errors.New(spare.local.status().WaitsFor), "tenure recover --addr")

		result, err := l.recover(behind, httpapi.RecoverRequest{})
		l.must(err)
		if result.Survivor != newest.ID() {
			l.Errorf("recovered from %q, want %s", result.Survivor, newest.ID())
		}
		for _, r := range []*replica{behind, newest} {
			_, err = os.Stat(r.local.dir.path("superseded-1", "votes.db"))
			l.must(err)
		}
		if waited := l.granting(time.Minute); waited < DefaultLargestTTL-time.Second {
			l.Errorf("granted after %v", waited)
		}
		if view, err := spare.Client().Get(l.Context(), "forgotten"); err != nil || view.Record.ForgottenAtEpoch != lease.Epoch() {
			l.Errorf("the forgotten key: %+v, %v", view, err)
		}
		l.healthy()
	})
}

// Virtual time is before 2026, so the clock contributes nothing to the epochs in these tests.
func TestRecoveryWithoutVotersUsesWhatSparesKnow(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(4)
		l.lose(l.voters()[:2]...)
		_, err := l.recover(l.running[0], httpapi.RecoverRequest{EpochAbove: 1 << 40})
		l.must(err)
		l.granting(time.Minute)
		l.add(2)
		l.settle(10 * time.Second)

		const raised = 50 * time.Second
		l.must(l.voters()[0].local.node().Configure(l.Context(), tenure.ClusterChange{LargestTTL: raised}))
		time.Sleep(time.Second)
		spare := l.spares()[0]
		l.lose(l.running...)
		l.start(spare.cfg)
		fresh := l.start(l.config())
		_, err = fresh.Init(l.Context())
		l.refused(err, "tenure recover")

		result, err := l.recover(fresh, httpapi.RecoverRequest{})
		l.must(err)
		if waited := l.granting(2 * raised); waited < raised-time.Second || result.EpochBase <= 1<<40 {
			l.Errorf("granted after %v: %+v", waited, result)
		}
		l.healthy()
	})
}

// Only the operator knows the epochs, and the cluster that has received them is lost during its wait.
func TestSparesRememberTheBaseOfAClusterThatNeverGranted(t *testing.T) {
	const above = 1 << 40
	successors := map[string]func(l *lab, backup []byte) Config{
		"restore": func(l *lab, backup []byte) Config {
			cfg := l.config()
			_, err := node.Restore(l.Context(), bytes.NewReader(backup), node.RestoreConfig{ID: cfg.Node.ID, Dir: cfg.Node.Dir, EpochAbove: above, Network: surveyed{}})
			l.must(err)
			return cfg
		},
		"recovery and crash": func(l *lab, _ []byte) Config {
			r := l.start(l.config())
			_, err := l.recover(r, httpapi.RecoverRequest{EpochAbove: above})
			l.must(err)
			l.kill(r)
			return r.cfg
		},
	}
	for name, prepare := range successors {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(l *lab) {
				l.create(4)
				spare := l.spares()[0]
				var backup bytes.Buffer
				_, err := l.voters()[0].local.node().Backup(l.Context(), &backup)
				l.must(err)
				l.lose(l.voters()...)

				successor := l.start(prepare(l, backup.Bytes()))
				l.until(10*time.Second, "the spare to follow", func() bool { return len(spare.Seats().Predecessors) > 0 })
				l.lose(successor)
				result, err := l.recover(spare, httpapi.RecoverRequest{})
				l.must(err)
				if result.EpochBase <= above {
					l.Errorf("epochs start at %d, want above %d", result.EpochBase, uint64(above))
				}
			})
		})
	}
}

func TestRecoveryAfterTheLossOfEverything(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		old := l.running
		l.lose(old...)
		cfg := l.config()
		cfg.StoredEpoch = func(context.Context) (uint64, error) { return 1 << 41, nil }
		fresh := l.start(cfg)
		_, err := fresh.Init(l.Context())
		l.refused(err, "the store has tenants")
		_, err = l.recover(fresh, httpapi.RecoverRequest{})
		l.refused(err, "--old-cluster")
		_, err = l.recover(fresh, httpapi.RecoverRequest{OldCluster: UnknownCluster})
		l.refused(err, "--largest-ttl")

		result, err := l.recover(fresh, httpapi.RecoverRequest{OldCluster: UnknownCluster, LargestTTLMillis: 10_000})
		l.must(err)
		if result.EpochBase <= 1<<41 {
			l.Errorf("epochs start at %d", result.EpochBase)
		}
		l.granting(time.Minute)
		_, err = l.open(old[0].cfg)
		l.refused(err, "only one may run")
	})
}

func TestReturningMajorityYields(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(4)
		lost := l.voters()
		l.kill(lost...)
		_, err := l.running[0].Init(l.Context())
		l.refused(err, "has no leader")
		l.lose()
		_, err = l.recover(l.running[0], httpapi.RecoverRequest{})
		l.must(err)
		for _, r := range lost {
			if back := l.start(r.cfg); back.local.status().ClusterID != "" {
				l.Errorf("%s has resumed its old cluster", back.ID())
			}
		}
		l.granting(time.Minute)
		l.healthy()
	})
}

func TestVotersReturnAfterASecondRecovery(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		var lost []*replica
		for range 2 {
			l.add(3 - len(l.running))
			l.settle(10 * time.Second)
			lost = l.voters()[:2]
			l.lose(lost...)
			_, err := l.recover(l.running[0], httpapi.RecoverRequest{})
			l.must(err)
			l.granting(time.Minute)
		}
		for _, r := range lost {
			l.ready(l.start(r.cfg))
		}
		l.healthy()
	})
}

func TestPartitionedMajorityYieldsWhenItFindsTheRecovery(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(4)
		spare := l.spares()[0]
		heal := l.isolate(spare)
		l.lose()
		result, err := l.recover(spare, httpapi.RecoverRequest{})
		l.must(err)
		heal()
		for _, r := range l.running {
			l.until(15*time.Second, r.ID()+" follows", func() bool { return r.Lineage().ClusterID == result.ClusterID })
		}
		time.Sleep(DefaultLargestTTL)
		l.healthy()
	})
}

func TestConcurrentRecoveriesLeaveOneCluster(t *testing.T) {
	for _, lost := range []int{2, 3} {
		simulate(t, func(l *lab) {
			l.create(6)
			l.lose(l.voters()[:lost]...)
			var succeeded atomic.Int32
			try := func(r *replica) {
				if _, err := l.recover(r, httpapi.RecoverRequest{}); err == nil {
					succeeded.Add(1)
				}
			}
			var calls sync.WaitGroup
			for _, r := range l.running {
				calls.Go(func() { try(r) })
			}
			calls.Wait()
			try(l.running[0])
			if succeeded.Load() != 1 {
				l.Errorf("%d recoveries succeeded", succeeded.Load())
			}
			l.granting(time.Minute)
			l.healthy()
		})
	}
}

func TestAbandonedRecovery(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		voters := l.voters()
		old := voters[0].Lineage().ClusterID
		l.lose(voters[:2]...)
		result, err := l.recover(voters[2], httpapi.RecoverRequest{})
		l.must(err)
		l.start(voters[1].cfg)
		l.lose(l.running...)
		for _, r := range voters[1:] {
			cfg := r.cfg
			cfg.Node.AbandonedRestore = result.ClusterID
			if id := l.start(cfg).local.status().ClusterID; id != old {
				l.Errorf("%s has cluster %q, want %s", r.ID(), id, old)
			}
		}
		l.granting(20 * time.Second)
	})
}

func TestSecondClusterIsReportedAndDoesNotRestart(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		cfg := l.config()
		blind := cfg
		blind.Seeds = nil
		second := l.start(blind)
		second.stopWork()
		_, err := second.Init(l.Context())
		l.must(err)
		time.Sleep(30 * time.Second)
		l.refused(errors.New(l.logged()), "two clusters have the same name")

		l.kill(second)
		l.must(os.Remove(second.local.dir.path(lineageFile))) // as after a run without seeds
		_, err = l.open(cfg)
		l.refused(err, "only one may run")
	})
}

func TestRecoveryWithoutTheStore(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		cfg := l.config()
		cfg.StoredEpoch = func(ctx context.Context) (uint64, error) {
			<-ctx.Done()
			return 0, ctx.Err()
		}
		spare := l.start(cfg)
		l.ready(spare)
		l.lose(l.voters()...)
		began := time.Now()
		_, err := l.recover(spare, httpapi.RecoverRequest{})
		l.must(err)
		l.granting(time.Minute - time.Since(began))
	})
}

func TestFormerSpareCreatesNoClusterWithFixedPeers(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(4)
		spare := l.spares()[0]
		l.stop(spare)
		cfg := spare.cfg.Node
		cfg.Peers = []node.Peer{{ID: cfg.ID, Addr: cfg.Advertise}}
		n, err := launch.Embedded.Open(l.Context(), cfg)
		l.must(err)
		defer n.Close()
		time.Sleep(10 * time.Second)
		l.refused(n.Ready(), "bootstrap is manual")
	})
}

func TestBlindSurvey(t *testing.T) {
	for err, want := range map[error]bool{
		nil:                      false,
		context.DeadlineExceeded: true,
		&net.DNSError{Err: "no such host", IsNotFound: true}:        false,
		&net.DNSError{Err: "server misbehaving", IsTemporary: true}: true,
		// The name server refuses the query.
		&net.DNSError{Err: "server misbehaving"}:                          true,
		&net.DNSError{Err: "read: connection refused", IsTemporary: true}: false,
	} {
		if got := (survey{lookupErr: err}).blind(); got != want {
			t.Errorf("%v: got %v", err, got)
		}
	}
}

// The new cluster never starts here, so only the command itself can have stopped the other survivor.
func TestFailedRecoveryStopsTheOthersAndCanBeRepeated(t *testing.T) {
	simulate(t, func(l *lab) {
		l.count = 5
		l.create(5)
		voters := l.voters()
		behind, newest := voters[3], voters[4]
		l.kill(behind)
		time.Sleep(2 * time.Second)
		l.lose(voters[:3]...)
		behind = l.start(behind.cfg)
		obstacle := newest.local.dir.path(replacementFile + ".new")
		l.must(os.Mkdir(obstacle, 0o700))
		if _, err := newest.Recover(l.Context(), httpapi.RecoverRequest{OldClusterIsGone: true}); err == nil {
			l.Fatal("the recovery succeeded without its disk")
		}
		if id := behind.local.status().ClusterID; id != "" {
			l.Errorf("the other survivor is still a member of %s", id)
		}

		l.kill(newest)
		l.must(os.Remove(obstacle))
		l.start(newest.cfg)
		if result, err := l.recover(behind, httpapi.RecoverRequest{}); err != nil || result.Survivor != newest.ID() {
			l.Errorf("the second attempt: %+v, %v", result, err)
		}
	})
}
