package seats

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/outcome"
)

// Replicas that start together read the record at the same instants. If each attempt began at such
// an instant, they would keep finding each other's inits, and all would withdraw.
func TestRivalInitsLeaveTheirLockstep(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.deploy(4)
		r := l.running[0]
		loop := &autoRecoveryLoop{log: r.log, recovery: r.recovery, refusal: errRival, refusals: 1}
		shortest, longest := time.Hour, time.Duration(0)
		for range 20 {
			began := time.Now()
			l.must(loop.initialize(l.Context()))
			shortest = min(shortest, time.Since(began))
			longest = max(longest, time.Since(began))
		}
		if longest-shortest < tick {
			l.Errorf("the attempts ended after %v to %v", shortest, longest)
		}
	})
}

// initWithin runs the command as an operator does.
func (l *lab) initWithin(r *replica, limit time.Duration) (httpapi.InitResponse, error) {
	ctx, cancel := context.WithTimeout(l.Context(), limit)
	defer cancel()
	return l.operator(r).Init(ctx)
}

// stopFleet leaves the mark of a stopped fleet in the store, and returns the configuration of its only replica.
func (l storeLab) stopFleet() Config {
	r := l.serve(l.config(), false)
	l.initOn(r)
	l.ready(r)
	time.Sleep(2 * time.Second)
	l.loseEverything()
	return r.cfg
}

func TestInitDoesNotWaitForANewStore(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		r := l.serve(l.config(), false)
		began := time.Now()
		result, err := l.initWithin(r, 10*time.Second)
		if took := time.Since(began); err != nil || !result.Created || took > introductionTime+time.Second {
			l.Errorf("got %+v, %v after %v", result, err, took)
		}
	})
}

// The host of the second seed is silent, which delays each survey.
func TestRepeatedInitOutlastsTheChallenge(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.stopFleet()
		cfg := l.config()
		cfg.Seeds = []string{cfg.Node.Advertise, "silent:1"}
		l.net.Cut(cfg.Node.ID, "silent")
		r := l.serve(cfg, false)
		_, err := l.initWithin(r, 10*time.Second)
		l.refused(err, "(not applied): a fleet has used this store")
		_, err = l.initWithin(r, 10*time.Second)
		l.must(err)
		l.checkOneCluster()
	})
}

func TestFinishedChallengeEndsWhenTheFleetReturns(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.stopFleet()
		r := l.serve(l.config(), false)
		l.isolate(r)
		_, err := l.initWithin(r, 10*time.Second)
		l.refused(err, "repeat the command")
		time.Sleep(time.Minute)
		l.serve(old, false)
		_, err = l.initWithin(r, 30*time.Second)
		l.refused(err, "a running fleet uses this store")
	})
}

func TestNoClusterIsCreatedWhileTheStoreIsDown(t *testing.T) {
	for _, automatic := range []bool{false, true} {
		simulateWithStore(t, func(l storeLab) {
			l.store.set(func() { l.store.down = true })
			r := l.serve(l.config(), automatic)
			_, err := l.initWithin(r, 30*time.Second)
			l.refused(err, "(not applied): cannot check that no running fleet uses the store")
			l.store.set(func() { l.store.down = false })
			l.initOn(r)
			l.checkOneCluster()
		})
	}
}

// The founders share only the store, and one of them has automatic recovery.
func TestIsolatedFoundersCreateOneCluster(t *testing.T) {
	for _, used := range []bool{false, true} {
		simulateWithStore(t, func(l storeLab) {
			if used {
				l.stopFleet()
			}
			for i := range 3 {
				l.isolate(l.serve(l.config(), i == 0))
			}
			l.initOn(l.running...)
			if founders := l.voters(); len(founders) != 1 {
				l.Errorf("%v have created clusters", hostsOf(founders))
			}
		})
	}
}

// The fleet keeps no mark here, so only the introductions reveal its cluster.
func TestAutomaticCreationHeedsIntroductions(t *testing.T) {
	for name, c := range map[string]struct {
		seeds   []string
		blocked bool // The seed cannot connect to the fleet's replica.
		want    string
	}{
		"same seeds":         {seeds: []string{"r1:1"}},
		"other seeds":        {seeds: []string{"elsewhere:1"}, want: "but has other seeds"},
		"unreachable caller": {seeds: []string{"r1:1"}, blocked: true, want: "but this replica cannot connect to it"},
	} {
		t.Run(name, func(t *testing.T) {
			simulateWithStore(t, func(l storeLab) {
				all := l.withTwoSeeds("EE")
				all[0].Seeds = c.seeds
				all[1].Seeds = []string{"r1:1"}
				l.initOn(l.start(all[1]))
				time.Sleep(searchInterval / 2)
				seed := l.launch(all[0])
				seed.host.exhausted.Store(c.blocked)
				time.Sleep(2 * callerMemory)
				if c.want == "" {
					l.checkOneCluster()
				} else if _, problem := seed.store.status(); !strings.Contains(problem, c.want) || len(l.voters()) != 1 {
					l.Errorf("%v have clusters, and the seed reports %q", hostsOf(l.voters()), problem)
				}
			})
		})
	}
}

// unfinishedWith checks that a command has failed with an error that admits its effect.
func (l *lab) unfinishedWith(err error, text string) {
	l.Helper()
	l.refused(err, text)
	if outcome.Of(err) != outcome.Unknown || strings.Contains(err.Error(), "not applied") {
		l.Errorf("the error denies the command's effect: %v", err)
	}
}

func TestCommandsAdmitTheirEffects(t *testing.T) {
	unknown := httpapi.RecoverRequest{OldCluster: UnknownCluster, LargestTTLMillis: 30_000, EpochAbove: 1 << 40}
	for name, scenario := range map[string]func(storeLab){
		"init that no seed joins": func(l storeLab) {
			started := l.startAll(l.withTwoSeeds("EE"))
			started[0].host.exhausted.Store(true)
			_, err := l.initWithin(started[1], 30*time.Second)
			l.unfinishedWith(err, "has not joined it")
		},
		"init whose write of the record has no response": func(l storeLab) {
			l.store.onSwap = func(_ string, _ record, applied bool) error {
				if applied {
					return errors.New("connection reset")
				}
				return nil
			}
			_, err := l.initWithin(l.launch(l.config()), 4*time.Second)
			l.unfinishedWith(err, "connection reset")
		},
		"recovery that no seed joins": func(l storeLab) {
			started := l.startAll(l.withTwoSeeds("EE"))
			started[0].host.exhausted.Store(true)
			began := time.Now()
			_, err := l.recover(started[1], unknown)
			l.unfinishedWith(err, "has not joined it")
			if took := time.Since(began); took > 2*announceTimeout {
				l.Errorf("the client has repeated a finished recovery for %v", took)
			}
		},
		"recovery that fails on its disk": func(l storeLab) {
			r := l.start(l.config())
			l.must(os.Mkdir(r.local.dir.path(replacementFile+".new"), 0o700))
			req := unknown
			req.OldClusterIsGone = true
			_, err := r.Recover(l.Context(), req)
			l.unfinishedWith(err, "start the new cluster")
		},
		"forwarded recovery that fails on the survivor": func(l storeLab) {
			l.create(4)
			spare := l.spares()[0]
			l.lose(l.voters()[:2]...)
			l.must(os.Mkdir(l.voters()[0].local.dir.path(replacementFile+".new"), 0o700))
			_, err := spare.Recover(l.Context(), httpapi.RecoverRequest{OldClusterIsGone: true})
			l.unfinishedWith(err, "the replica at")
		},
		"recovery whose replica restarts": func(l storeLab) {
			started := l.startAll(l.withTwoSeeds("EE"))
			started[0].host.exhausted.Store(true)
			failed := make(chan error)
			go func() {
				_, err := l.recover(started[1], unknown)
				failed <- err
			}()
			time.Sleep(announceTimeout / 2)
			l.kill(started[1])
			l.start(started[1].cfg)
			l.unfinishedWith(<-failed, "may have been applied")
		},
	} {
		t.Run(name, func(t *testing.T) { simulateWithStore(t, scenario) })
	}
}
