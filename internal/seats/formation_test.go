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
	"example.com/tenure/internal/longtest"
)

var formations = flag.Uint64("formations", longtest.Draws[uint64](12, 3), "the number of random fleets in TestEveryFleetFormsOneCluster")

// Each subtest's name is its random seed, so -run replays its choices. The lab also checks that the
// owners of one key never overlap, and that their epochs rise.
func TestEveryFleetFormsOneCluster(t *testing.T) {
	for seed := range *formations {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Logf("replay: go test ./internal/seats -formations %d -run '%s$'", seed+1, t.Name())
			simulateWithStore(t, func(l storeLab) {
				f := &formation{storeLab: l, random: rand.New(rand.NewPCG(seed, 0)), automatic: seed%3 == 0, stored: seed%3 != 1}
				f.begin()
				f.checkOneCluster()
				changes := []func(){f.restartWithOtherSeeds}
				if f.stored {
					changes = append(changes, f.rollOutFlag, f.startStray, f.startAfresh)
				}
				for i := range uint64(2) {
					changes[(seed/3+i)%uint64(len(changes))]()
					f.checkOneCluster()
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
	stored    bool // The replicas are a service, whose store has no tenants.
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
	f.chooseSeeds(all)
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

func (f *formation) chooseSeeds(all []Config) {
	f.seeds = nil
	for _, cfg := range pick(f.random, pick(f.random, all)) { // Few seeds are the harder case.
		f.seeds = append(f.seeds, cfg.Node.Advertise)
	}
}

func (f *formation) startInAnyOrder(all []Config) {
	for _, i := range f.random.Perm(len(all)) {
		if f.random.IntN(2) == 0 {
			time.Sleep(time.Duration(f.random.IntN(4000)) * time.Millisecond)
		}
		all[i].Seeds = f.seeds
		if f.stored {
			f.serve(all[i], f.automatic)
		} else {
			f.start(all[i])
		}
	}
}

func (f *formation) runningSeeds() []*replica {
	return slices.DeleteFunc(slices.Clone(f.running), func(r *replica) bool { return !slices.Contains(f.seeds, r.cfg.Node.Advertise) })
}

func configsOf(replicas []*replica) (all []Config) {
	for _, r := range replicas {
		all = append(all, r.cfg)
	}
	return all
}

// emptied deletes the directories of stopped replicas, and returns their configurations.
func (l *lab) emptied(replicas ...*replica) []Config {
	for _, r := range replicas {
		l.must(os.RemoveAll(r.cfg.Node.Dir))
	}
	return configsOf(replicas)
}

// switchFlag turns automatic recovery on or off for the replicas that start from now on. The flag stays off
// if the record names an earlier cluster, because the fleet would then follow that record.
func (f *formation) switchFlag() {
	r := f.store.record()
	f.automatic = f.stored && !f.automatic && (r.absent() || r.ClusterID == f.running[0].Lineage().ClusterID)
}

// restartWithOtherSeeds restarts all replicas on their disks.
func (f *formation) restartWithOtherSeeds() {
	all := configsOf(f.running)
	f.switchFlag()
	f.chooseSeeds(all)
	f.kill(f.running...)
	f.startInAnyOrder(all)
}

// rollOutFlag restarts one replica after the other, and begins with the seeds. They get empty disks if
// the other replicas can keep the cluster.
func (f *formation) rollOutFlag() {
	cluster := f.running[0].Lineage().ClusterID
	f.switchFlag()
	seeds := f.runningSeeds()
	for _, r := range slices.Concat(seeds, without(f.running, seeds...)) {
		f.stop(r)
		if len(f.running) >= 2 && slices.Contains(seeds, r) {
			f.emptied(r)
		}
		f.startInAnyOrder([]Config{r.cfg})
		f.awaitAllReady()
		f.settle(30 * time.Second)
		if got := f.running[len(f.running)-1].Lineage().ClusterID; got != cluster {
			f.Fatalf("%s has cluster %s instead of %s", r.ID(), got, cluster)
		}
	}
}

// startStray runs a new replica that reaches the store, but no other replica.
func (f *formation) startStray() {
	for _, automatic := range []bool{false, true} {
		cfg := f.config()
		cfg.Seeds = []string{"elsewhere:1"}
		stray := f.serve(cfg, automatic)
		f.initOn(stray)
		if !automatic {
			f.recoverOn(httpapi.RecoverRequest{OldCluster: UnknownCluster, LargestTTLMillis: 30_000, EpochAbove: f.lastEpoch()}, stray)
		}
		time.Sleep(5 * time.Second)
		if cluster := stray.local.status().ClusterID; cluster != "" {
			f.Fatalf("%s has created the second cluster %s", stray.ID(), cluster)
		}
		f.kill(stray)
	}
}

// startAfresh restarts all replicas with empty directories, other seeds and the other setting of the flag.
func (f *formation) startAfresh() {
	f.switchFlag()
	all := f.running
	f.loseEverything()
	f.chooseSeeds(configsOf(all))
	f.startInAnyOrder(f.emptied(all...))
	if !f.automatic && f.initOn(pick(f.random, f.running)...) != 1 {
		f.Fatal("the commands have not created exactly one cluster")
	}
}

// loseEverything kills all replicas. The lab forgets their epochs, because the virtual clock is too early to
// give a new cluster higher ones.
func (l *lab) loseEverything() {
	l.kill(l.running...)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.owner = nil
}

// loseDisks restarts some replicas, all seeds or all replicas with empty directories.
func (f *formation) loseDisks() {
	lost := [][]*replica{pick(f.random, f.running), f.runningSeeds(), f.running}[f.random.IntN(3)]
	keepsMajority := f.keepsMajority(lost)
	old := f.running[0].Lineage().ClusterID
	f.lose(lost...)
	remembered := len(f.running) > 0
	f.startInAnyOrder(f.emptied(lost...))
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

func (l *lab) awaitAllReady() {
	l.Helper()
	l.until(90*time.Second, "all replicas are ready", func() bool {
		return !slices.ContainsFunc(l.running, func(r *replica) bool { return r.Ready() != nil })
	})
}

func (l *lab) checkOneCluster() {
	l.Helper()
	l.awaitAllReady()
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
