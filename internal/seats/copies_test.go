package seats

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/longtest"
)

func TestOutdates(t *testing.T) {
	// nodeOf describes node a, or another one. A + marks a nonvoter.
	nodeOf := func(members string, term, last, commit uint64) httpapi.Status {
		s := httpapi.Status{Incarnation: "a", ClusterID: "one", CommitIndex: commit, LogEnd: httpapi.LogEnd{LastTerm: term, LastIndex: last}}
		for field := range strings.FieldsSeq(members) {
			s.Members = append(s.Members, httpapi.Member{Incarnation: field[:1], Voter: len(field) == 1})
		}
		return s
	}
	for _, c := range []struct {
		name, own string // The log of own ends in term 2 at index 10.
		other     httpapi.Status
		want      bool
	}{
		{"a sole voter was replaced", "a", nodeOf("x y z", 2, 11, 0), true},
		{"it is still a member", "a", nodeOf("a y z", 3, 11, 0), true},
		{"it had a nonvoter", "a b+", nodeOf("a b+", 2, 11, 0), true},
		{"it has raised its term in isolation", "a", nodeOf("x y z", 1, 20, 20), true},
		{"its nonvoter is up to date", "a b+", nodeOf("a b+", 2, 10, 10), false},
		{"a former leader has uncommitted entries", "a", nodeOf("a b c", 1, 20, 5), false},
		{"a majority was replaced", "a b c", nodeOf("c x y", 2, 11, 0), true},
		{"the copy of a sole voter has the longer log", "a b c", nodeOf("x", 9, 99, 99), false},
		{"a minority was replaced", "a b c", nodeOf("b c x", 2, 11, 0), false},
		{"only the others were replaced", "a b c", nodeOf("a x y", 2, 11, 0), false},
		{"a follower is behind", "a b c", nodeOf("a b c", 3, 20, 20), false},
		{"a new member replays old entries", "x", nodeOf("a+ x", 2, 20, 20), false},
	} {
		if got := outdates(c.other, nodeOf(c.own, 2, 10, 10)); got != c.want {
			t.Errorf("%s: got %v", c.name, got)
		}
	}
}

// copyDisk returns the configuration of a new host that has a copy of a replica's directory.
func (l *lab) copyDisk(r *replica) Config {
	cfg := l.config()
	l.must(os.CopyFS(cfg.Node.Dir, os.DirFS(r.cfg.Node.Dir)))
	return cfg
}

// outlive copies the disks of n voters, and then replaces those voters with three others.
func (l *lab) outlive(n int) (copies []Config) {
	l.create(n)
	old := l.running
	l.kill(old...)
	for _, r := range old {
		l.start(r.cfg)
	}
	for _, r := range old {
		copies = append(copies, l.copyDisk(r))
	}
	old = l.running
	l.add(3)
	l.stop(old...)
	l.healthy()
	return copies
}

// neverLead fails if one of the replicas becomes a leader within 10 s.
func (l *lab) neverLead(replicas ...*replica) {
	l.Helper()
	for range 100 {
		for _, r := range replicas {
			if s := r.local.status(); s.Leader == s.ID {
				l.Fatalf("%s leads a second cluster", r.host.name)
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func TestOldCopiesStartNoSecondCluster(t *testing.T) {
	longtest.Require(t)
	for _, voters := range []int{1, 3} {
		for _, leaderless := range []bool{false, true} {
			simulate(t, func(l *lab) {
				copies := l.outlive(voters)
				var stopped, returned []*replica
				if leaderless {
					stopped = l.voters()[:2]
					l.lose(stopped...)
				}
				for _, cfg := range copies {
					returned = append(returned, l.start(cfg))
				}
				l.neverLead(returned...)
				if _, err := os.Stat(returned[0].local.dir.path("superseded-1")); err != nil {
					l.Errorf("the data was not kept: %v", err)
				}
				for _, r := range stopped {
					l.start(r.cfg)
				}
				l.ready(returned...)
				l.healthy()
			})
		}
	}
}

func TestVoterWithARestoredDiskRejoins(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(1)
		first := l.running[0]
		snapshot := l.copyDisk(first).Node.Dir
		l.add(2)
		l.healthy()
		l.kill(first)
		cfg := first.cfg
		cfg.Node.Dir = snapshot
		restored := l.start(cfg)
		if restored.local.status().ClusterID != "" {
			l.Fatal("the node runs as a sole voter")
		}
		l.ready(restored)
		l.healthy()
	})
}

func TestOldCopyYieldsAfterAPartition(t *testing.T) {
	simulate(t, func(l *lab) {
		cfg := l.outlive(1)[0]
		name, _, _ := strings.Cut(cfg.Node.Listen, ":")
		heal := l.isolate(&replica{host: &host{name: name}})
		fork := l.start(cfg)
		fork.stopWork()
		l.until(10*time.Second, "the copy leads", func() bool { return fork.Ready() == nil })
		heal()
		l.until(15*time.Second, "the copy stops", func() bool { return errors.Is(fork.Err(), errOutdated) })
		l.kill(fork)
		l.ready(l.start(cfg))
		l.healthy()
	})
}

func TestOldCopyWithALongerLogEvictsNoCluster(t *testing.T) {
	simulate(t, func(l *lab) {
		cfg := l.outlive(1)[0]
		name, _, _ := strings.Cut(cfg.Node.Listen, ":")
		heal := l.isolate(&replica{host: &host{name: name}})
		fork := l.start(cfg)
		fork.stopWork()
		l.ready(fork)
		leader := without(l.voters(), fork)[0]
		for i := 0; fork.local.status().LastIndex < leader.local.status().LastIndex+200; i++ {
			_, err := fork.holder.Acquire(l.Context(), fmt.Sprint(i))
			l.must(err)
		}
		heal()
		l.until(15*time.Second, "a report", func() bool { return leader.advisor.rival() != "" })
		l.kill(fork)
		if strings.Contains(l.logged(), "setting outdated data aside") {
			l.Error("a voter of the real cluster has yielded")
		}
		l.healthy()
	})
}

func TestClonesOfASpareGetTheirOwnIDs(t *testing.T) {
	for _, hidden := range []bool{false, true} {
		simulate(t, func(l *lab) {
			l.create(4)
			image := l.spares()[0]
			l.stop(image)
			restarted := l.start(image.cfg)
			if restarted.ID() != image.ID() {
				l.Errorf("a restart changed the ID to %s", restarted.ID())
			}
			l.stop(restarted)

			old := l.running
			for range 4 {
				cfg := l.copyDisk(image)
				if hidden { // so that no clone finds another when it starts
					cfg.Seeds = cfg.Seeds[:3]
				}
				l.ready(l.start(cfg))
			}
			for _, r := range old {
				l.stop(r)
			}
			l.healthy()
		})
	}
}
