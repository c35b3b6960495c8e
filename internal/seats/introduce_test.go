package seats

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/httpapi"
)

func (l *lab) startAll(all []Config) (started []*replica) {
	for _, cfg := range all {
		started = append(started, l.start(cfg))
	}
	return started
}

func TestSeedsKnowTheClusterWhenACommandSucceeds(t *testing.T) {
	simulate(t, func(l *lab) {
		all := l.withTwoSeeds("EEEE")
		check := func(cluster, warning string) {
			l.Helper()
			for _, seed := range l.running[:2] {
				if got := seed.Lineage().ClusterID; got != cluster || warning != "" {
					l.Errorf("%s knows cluster %q, want %s; warning: %s", seed.ID(), got, cluster, warning)
				}
			}
		}
		created, err := l.operator(l.startAll(all)[3]).Init(l.Context())
		l.must(err)
		check(created.ClusterID, created.Warning)

		l.kill(l.running...)
		for i := range all {
			all[i].Node.Dir += "-new"
		}
		recovered, err := l.recover(l.startAll(all)[2], httpapi.RecoverRequest{OldCluster: UnknownCluster, LargestTTLMillis: 30_000, EpochAbove: 1 << 40})
		l.must(err)
		check(recovered.ClusterID, recovered.Warning)
	})
}

func TestInitWarnsIfNoSeedCanLearnOfTheCluster(t *testing.T) {
	for _, oldSeed := range []bool{false, true} {
		simulate(t, func(l *lab) {
			all := l.withTwoSeeds("EEE")
			// This server simulates release 0.10.0.
			old := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", "application/json")
				json.NewEncoder(w).Encode(httpapi.Status{ID: "r1", Addr: "r1:1", Seats: &httpapi.Seats{Name: "app"}})
			})}
			defer old.Close()
			if oldSeed {
				listener, err := l.net.Host("r1").Listen("r1:1")
				l.must(err)
				go old.Serve(listener)
			}
			result, err := l.operator(l.start(all[2])).Init(l.Context())
			l.must(err)
			if !result.Created || !strings.Contains(result.Warning, "no seed at r1:1, r2:1") {
				l.Errorf("got %+v", result)
			}
			old.Close()
			if l.initOn(l.startAll(all[:2])...) > 0 {
				l.Error("a seed that has just started has created a second cluster")
			}
			l.checkOneCluster()
		})
	}
}

func TestInitFailsWhileASeedCannotConnect(t *testing.T) {
	simulate(t, func(l *lab) {
		all := l.withTwoSeeds("EEE")
		seed := l.start(all[0])
		founder := l.start(all[2])
		seed.host.exhausted.Store(true)
		for range 2 {
			_, err := founder.Init(l.Context())
			l.refused(err, "the seed r1:1 has not joined")
		}
		_, err := seed.Init(l.Context())
		l.refused(err, "the replica at r3:1 calls a seed")
		seed.host.exhausted.Store(false)
		l.checkOneCluster()
	})
}

func TestCommandsThatShareOnlyOneSeed(t *testing.T) {
	for _, partitioned := range []bool{false, true} {
		simulate(t, func(l *lab) {
			all := l.withTwoSeeds("EEE")
			for i := range all {
				all[i].Seeds = []string{"r1:1", all[i].Node.Advertise}
			}
			if partitioned {
				l.net.Cut("r2", "r3")
			}
			created := l.initOn(l.startAll(all)[1:]...)
			l.net.Heal("r2", "r3")
			created += l.initOn(l.running[2])
			if created != 1 {
				l.Fatalf("the commands have created %d clusters", created)
			}
			l.checkOneCluster()
		})
	}
}

// The other environment has the same name, and no cluster yet. Its replica gets the address of r1.
func TestNewReplicaAtASeedsAddressIsNotDrawnIn(t *testing.T) {
	for name, c := range map[string]struct {
		lostSeeds int
		differ    func(*Config)
	}{
		"another seed still runs": {1, func(cfg *Config) { cfg.Seeds = cfg.Seeds[:1] }},
		"other seeds":             {2, func(cfg *Config) { cfg.Seeds = []string{"staging:1"} }},
		"other name":              {2, func(cfg *Config) { cfg.Name = "staging" }},
		"other store":             {2, func(cfg *Config) { useStore(cfg, &memoryStore{readOnly: true}, "stranger") }},
	} {
		t.Run(name, func(t *testing.T) {
			simulateWithStore(t, func(l storeLab) {
				all := l.withTwoSeeds("EEEEE")
				for _, cfg := range all {
					l.launch(cfg)
				}
				for range c.lostSeeds {
					l.checkOneCluster()
					l.stop(l.running[0])
				}
				cfg := all[0]
				cfg.Node.Dir += "-stranger"
				c.differ(&cfg)
				stranger := l.start(cfg)
				if c.lostSeeds == 1 && l.initOn(without(l.running, stranger)...) > 0 {
					l.Error("a repeated init has created a cluster")
				}
				time.Sleep(callerMemory)
				if joined := stranger.Lineage().ClusterID; joined != "" {
					l.Errorf("the replica has joined %s", joined)
				}
				if called := len(stranger.Seats().Callers) > 0; called != (c.lostSeeds == 2 && cfg.Name == "app") {
					l.Errorf("its callers are %v", stranger.Seats().Callers)
				}
			})
		})
	}
}

// The seeds remember their cluster, but not the addresses of its voters.
func TestRestartWithSeedsThatAreSpares(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(5)
		var seeds []string
		for _, r := range l.spares() {
			seeds = append(seeds, r.cfg.Node.Advertise)
		}
		all := l.running
		l.kill(all...)
		for _, r := range all {
			r.cfg.Seeds = seeds
			l.start(r.cfg)
		}
		l.checkOneCluster()
	})
}

func TestSeedWithOtherSeedsCreatesNoSecondCluster(t *testing.T) {
	simulate(t, func(l *lab) {
		all := l.withTwoSeeds("EEE")
		all[0].Seeds = []string{"r2:1"}
		all[2].Seeds = []string{"r1:1"}
		result, err := l.startAll(all)[2].Init(l.Context())
		l.must(err)
		if !strings.Contains(result.Warning, "the same seeds") {
			l.Errorf("got %+v", result)
		}
		time.Sleep(2 * callerMemory)
		if l.initOn(l.running[0]) > 0 {
			l.Error("the seed has created a second cluster")
		}
	})
}

func TestManualRecoveryWaitsForSeedsThatFollowTheStore(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.deploy(3)
		seed := l.launchMany(1)[0]
		cfg := l.config()
		cfg.Seeds = []string{seed.cfg.Node.Advertise}
		other := l.launch(cfg)
		l.ready(seed, other)
		time.Sleep(shortestRound)
		l.lose(l.voters()...)
		result, err := l.recover(other, httpapi.RecoverRequest{})
		l.must(err)
		if got := seed.Lineage().ClusterID; got != result.ClusterID || result.Warning != "" {
			l.Errorf("the seed has cluster %s after %+v", got, result)
		}
	})
}

// The failed connections simulate the moment in which the seed's own recovery has closed its port.
func TestRecoveryWaitsForItsOnlySeed(t *testing.T) {
	simulate(t, func(l *lab) {
		all := l.withTwoSeeds("EEE")
		other := l.start(all[2])
		other.host.exhausted.Store(true)
		time.AfterFunc(4*time.Second, func() { other.host.exhausted.Store(false) })
		req := httpapi.RecoverRequest{OldCluster: UnknownCluster, LargestTTLMillis: 30_000, EpochAbove: 1 << 40}
		if recovered := l.recoverOn(req, l.start(all[0])) + l.recoverOn(req, other); recovered != 1 {
			l.Fatalf("the commands have recovered %d clusters", recovered)
		}
		l.checkOneCluster()
	})
}
