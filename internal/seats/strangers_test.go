package seats

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/httpapi"
)

// startStranger starts another environment with the same name, at the address of a dead replica.
// That environment has its own store if store is not nil.
func (l *lab) startStranger(dead *replica, store *memoryStore) *replica {
	cfg := l.config()
	cfg.Seeds = nil
	cfg.Node.Listen = dead.cfg.Node.Listen
	cfg.Node.Advertise = dead.cfg.Node.Listen
	if store != nil {
		useStore(&cfg, store, "stranger")
		cfg.StoredEpoch = noTenants
	}
	stranger := l.start(cfg)
	stranger.stopWork()
	l.running = without(l.running, stranger)
	_, err := stranger.Init(l.Context())
	l.must(err)
	l.until(10*time.Second, "the stranger's leader", func() bool { return stranger.Ready() == nil })
	return stranger
}

// namesBoth checks a message about two clusters.
func (l *lab) namesBoth(err error, a, b *replica) {
	l.Helper()
	l.refused(err, a.Lineage().ClusterID)
	l.refused(err, b.Lineage().ClusterID)
	if strings.Contains(err.Error(), "empty") {
		l.Errorf("the advice may destroy the right cluster: %v", err)
	}
}

// In the long list, no sample of the seeds has both clusters.
func TestReplicaJoinsNoneOfTwoClusters(t *testing.T) {
	for _, gap := range []int{0, 2 * searchSample} {
		simulate(t, func(l *lab) {
			l.create(3)
			dead := l.voters()[1]
			l.kill(dead)
			l.add(1)
			l.settle(15 * time.Second)
			voter := l.voters()[0]
			stranger := l.startStranger(dead, nil)
			l.running = append(l.running, stranger) // so that a failure stops it too
			cfg := l.config()
			cfg.Seeds = nil
			for _, r := range []*replica{stranger, voter} {
				cfg.Seeds = append(cfg.Seeds, r.cfg.Node.Advertise)
				for i := range gap {
					cfg.Seeds = append(cfg.Seeds, fmt.Sprintf("%s:%d", r.host.name, 100+i))
				}
			}
			fresh := l.start(cfg)
			time.Sleep(2 * complainAfter)
			if joined := fresh.Lineage().ClusterID; joined != "" {
				l.Fatalf("the replica has joined %s", joined)
			}
			l.namesBoth(fresh.Ready(), voter, stranger)
			l.refused(fresh.Ready(), " at "+voter.cfg.Node.Advertise)
			l.namesBoth(errors.New(l.logged()), voter, stranger)

			l.kill(stranger)
			l.ready(fresh)
			if fresh.Lineage().ClusterID != voter.Lineage().ClusterID {
				l.Errorf("the replica has joined %s", fresh.Lineage().ClusterID)
			}
		})
	}
}

func TestRecoveryBesideAStranger(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		lost := l.voters()[:2]
		l.lose(lost...)
		survivor := l.running[0]
		stranger := l.startStranger(lost[0], nil)
		defer l.kill(stranger)
		old, other := survivor.Lineage().ClusterID, stranger.Lineage().ClusterID
		time.Sleep(complainAfter)
		l.namesBoth(survivor.Ready(), survivor, stranger)
		_, err := l.recover(survivor, httpapi.RecoverRequest{})
		l.namesBoth(err, survivor, stranger)

		result, err := l.recover(survivor, httpapi.RecoverRequest{OldCluster: old})
		l.must(err)
		l.granting(serveAgain)
		if result.Survivor != survivor.ID() || stranger.Lineage().ClusterID != other || stranger.Ready() != nil {
			l.Errorf("after %+v, the stranger has cluster %s, and says: %v", result, stranger.Lineage().ClusterID, stranger.Ready())
		}
	})
}

func TestRecordChoosesBetweenTwoClusters(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(3)
		dead := l.voters()[1]
		l.kill(dead)
		stranger := l.startStranger(dead, new(memoryStore))
		defer l.kill(stranger)
		l.ready(l.launchMany(1)...)
		l.kept(old)

		l.lose(l.voters()[:2]...)
		fresh := l.launchMany(1)[0]
		time.Sleep(complainAfter)
		// If the survivor votes, the replica has chosen its cluster, and asks only samples of the seeds.
		l.until(complainAfter, "a survey with the stranger", func() bool { return strings.Contains(fmt.Sprint(fresh.Ready()), stranger.Lineage().ClusterID) })
		l.namesBoth(fresh.Ready(), l.running[0], stranger)
		l.recovered(old, serveAgain)
	})
}

// The replacements find only the stranger. They cannot know whether their seeds or their store is wrong.
func TestReplacementsJoinNoClusterOfAnotherStore(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(1)
		dead := l.running[0]
		l.kill(dead)
		stranger := l.startStranger(dead, new(memoryStore))
		l.store.set(func() { l.store.readDelay = 2 * time.Second })
		fresh := l.launchMany(1)[0]
		time.Sleep(complainAfter)
		l.store.set(func() { l.store.readDelay = 0 })
		time.Sleep(serveAgain)
		l.namesBoth(fresh.Ready(), dead, stranger)
		if joined := fresh.Lineage().ClusterID; joined != "" {
			l.Errorf("the replica has joined %s", joined)
		}
		l.kill(stranger)
		l.recovered(old, serveAgain)
	})
}

func TestWhichLeadersPreventARecovery(t *testing.T) {
	replica := func(connected bool, recorded string, cluster ...string) httpapi.Status {
		lineage := httpapi.Lineage{ClusterID: cluster[0], Predecessors: cluster[1:]}
		return httpapi.Status{Incarnation: cluster[0], Seats: &httpapi.Seats{Connected: connected, Recorded: recorded, Lineage: lineage}}
	}
	automatic := mandate{challenged: record{Lineage: httpapi.Lineage{ClusterID: "lost"}}, recorded: "lost"}
	for _, c := range []struct {
		name    string
		other   httpapi.Status
		stated  string
		mandate mandate
		refused bool
	}{
		{"an unrelated cluster", replica(true, "", "x"), "", mandate{}, true},
		{"unless the operator names the lost one", replica(true, "", "x"), "lost", mandate{}, false},
		{"without a typing mistake", replica(true, "", "x"), "lots", mandate{}, true},
		{"and on one of its replicas", replica(false, "", "x"), "lost", mandate{self: "x"}, true},
		{"a successor", replica(true, "", "x", "lost"), "lost", mandate{}, true},
		{"a predecessor", replica(true, "", "first"), "lost", mandate{}, true},
		{"another successor of that", replica(true, "", "x", "first"), "lost", mandate{}, true},
		{"the cluster that the store records", replica(true, "x", "x"), "lost", mandate{recorded: "x"}, true},
		{"a cluster with another store", replica(true, "x", "x"), "lost", automatic, false},
		{"one with the same store", replica(true, "lost", "x"), "lost", automatic, true},
		{"one whose store is unknown", replica(true, "", "x"), "lost", automatic, true},
	} {
		err := c.mandate.checkLeaders(c.stated, []httpapi.Status{replica(false, "", "lost", "first"), c.other})
		if (err != nil) != c.refused {
			t.Errorf("%s: got %v", c.name, err)
		}
	}
}
