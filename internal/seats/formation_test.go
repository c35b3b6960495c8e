package seats

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/internal/httpapi"
)

var formations = flag.Uint64("formations", 12, "the number of random fleets in TestEveryFleetFormsOneCluster")

// Each subtest's name is its random seed, so -run replays its choices. The lab also checks that the
// owners of one key never overlap, and that their epochs rise.
func TestEveryFleetFormsOneCluster(t *testing.T) {
	for seed := range *formations {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Logf("replay: go test ./internal/seats -formations %d -run '%s$'", seed+1, t.Name())
			simulateWithStore(t, func(l storeLab) {
				f := &formation{storeLab: l, random: rand.New(rand.NewPCG(seed, 0)), automatic: seed%3 == 0}
				f.begin()
				f.checkOneCluster()
				for range 2 {
					f.loseDisks()
					f.checkOneCluster()
				}
			})
		})
	}
}

// A formation is a fleet of which only some replicas are seeds, and its operator.
type formation struct {
	storeLab
	random    *rand.Rand
	automatic bool
	seeds     []string
}

// pick returns a random subset that is not empty, in a random order.
func pick[T any](random *rand.Rand, all []T) (some []T) {
	for _, i := range random.Perm(len(all))[:1+random.IntN(len(all))] {
		some = append(some, all[i])
	}
	return some
}

func (f *formation) begin() {
	all := make([]Config, 1+f.random.IntN(7))
	for i := range all {
		all[i] = f.config()
	}
	for _, cfg := range pick(f.random, pick(f.random, all)) { // Few seeds are the harder case.
		f.seeds = append(f.seeds, cfg.Node.Advertise)
	}
	early := 1 + f.random.IntN(len(all))
	f.startInAnyOrder(all[:early])
	if f.automatic {
		f.startInAnyOrder(all[early:])
		return
	}
	targets := pick(f.random, f.running)
	if len(f.runningSeeds()) == 0 { // Without a running seed, nothing can order two commands.
		targets = targets[:1]
	}
	created := f.initOn(targets...)
	f.startInAnyOrder(all[early:])
	created += f.initOn(pick(f.random, f.running)...)
	if created != 1 {
		f.Fatalf("the commands have created %d clusters", created)
	}
}

func (f *formation) startInAnyOrder(all []Config) {
	for _, i := range f.random.Perm(len(all)) {
		if f.random.IntN(2) == 0 {
			time.Sleep(time.Duration(f.random.IntN(4000)) * time.Millisecond)
		}
		all[i].Seeds = f.seeds
		if f.automatic {
			f.launch(all[i])
		} else {
			f.start(all[i])
		}
	}
}

func (f *formation) runningSeeds() []*replica {
	return slices.DeleteFunc(slices.Clone(f.running), func(r *replica) bool { return !slices.Contains(f.seeds, r.cfg.Node.Advertise) })
}

// loseDisks restarts some replicas, all seeds or all replicas with empty directories.
func (f *formation) loseDisks() {
	lost := [][]*replica{pick(f.random, f.running), f.runningSeeds(), f.running}[f.random.IntN(3)]
	keepsMajority := f.keepsMajority(lost)
	old := f.running[0].Lineage().ClusterID
	f.lose(lost...)
	remembered := len(f.running) > 0
	var emptied []Config
	for _, r := range lost {
		f.must(os.RemoveAll(r.cfg.Node.Dir))
		emptied = append(emptied, r.cfg)
	}
	f.startInAnyOrder(emptied)
	if !f.automatic && remembered && f.initOn(pick(f.random, f.running)...) > 0 {
		f.Fatal("an init has created a second cluster")
	}
	if f.automatic || keepsMajority {
		return
	}
	req := httpapi.RecoverRequest{OldCluster: old, LargestTTLMillis: DefaultLargestTTL.Milliseconds(), EpochAbove: f.lastEpoch()}
	recovered := f.recoverOn(req, pick(f.random, f.running)...)
	recovered += f.recoverOn(req, pick(f.random, f.running)[0]) // Simultaneous commands may all withdraw.
	if recovered != 1 {
		f.Fatalf("the commands have recovered %d clusters", recovered)
	}
}

func (f *formation) keepsMajority(lost []*replica) bool {
	voters := votersOf(f.voters()[0].local.status())
	left := slices.DeleteFunc(without(f.running, lost...), func(r *replica) bool { return !lists(voters, r.local.status().Incarnation) })
	return len(left) > len(voters)/2
}

// lastEpoch returns the epoch that an operator would look up in the database. The test needs it because the
// virtual clock is too early to provide epochs.
func (f *formation) lastEpoch() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.owner.Epoch()
}

func (l *lab) checkOneCluster() {
	l.Helper()
	l.until(90*time.Second, "all replicas are ready", func() bool {
		return !slices.ContainsFunc(l.running, func(r *replica) bool { return r.Ready() != nil })
	})
	l.granting(serveAgain)
	l.settle(30 * time.Second)
	for _, r := range l.running {
		if got, want := r.Lineage().ClusterID, l.running[0].Lineage().ClusterID; got != want {
			l.Fatalf("%s has cluster %s, and %s has %s", r.ID(), got, l.running[0].ID(), want)
		}
	}
}

// initOn runs simultaneous commands, and returns how many have created a cluster.
func (l *lab) initOn(targets ...*replica) int {
	ctx, cancel := context.WithTimeout(l.Context(), 30*time.Second)
	defer cancel()
	return countSuccesses(targets, func(r *replica) bool {
		result, err := r.Init(ctx)
		l.note(fmt.Sprint("init ", result, err), r)
		return result.Created
	})
}

// recoverOn is like initOn.
func (l *lab) recoverOn(req httpapi.RecoverRequest, targets ...*replica) int {
	return countSuccesses(targets, func(r *replica) bool {
		result, err := l.recover(r, req)
		l.note(fmt.Sprint("recover ", result, err), r)
		return err == nil
	})
}

func countSuccesses(targets []*replica, command func(*replica) bool) int {
	var count atomic.Int32
	var commands sync.WaitGroup
	for _, r := range targets {
		commands.Go(func() {
			if command(r) {
				count.Add(1)
			}
		})
	}
	commands.Wait()
	return int(count.Load())
}
