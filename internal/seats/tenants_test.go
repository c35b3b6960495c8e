package seats

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/longtest"
)

var partitions = []string{"p0", "p1", "p2", "p3", "p4", "p5"}

// workers runs two fleets on each replica of a lab: one with a fixed list, and one that polls
// too rarely to repair anything.
type workers struct {
	storeLab
	members sync.WaitGroup

	guard  sync.Mutex
	leases map[string]*holder.Lease // the newest, by key
}

func (w *workers) add(replicas ...*replica) {
	polled := fleet.Poll(24*time.Hour, func(context.Context) (list []fleet.Tenant, _ error) {
		for _, name := range partitions {
			list = append(list, fleet.Tenant{Name: name})
		}
		return list, nil
	})
	for _, r := range replicas {
		w.members.Go(func() { w.work(r, "fixed", fleet.Fixed(partitions...)) })
		w.members.Go(func() { w.work(r, "polled", polled) })
	}
}

func (w *workers) work(r *replica, name string, list fleet.Tenants) {
	f, err := fleet.Join(r.life.ctx, fleet.Config[bool]{
		Name: name, Replica: r.host.name, Cluster: slowListing{r.Client()}, Tenants: list, Open: w.open,
		Clock: tenure.MonotonicClock(), Logger: hclog.NewNullLogger(),
	})
	if err != nil {
		return // the replica was killed first
	}
	<-r.life.ctx.Done()
	_ = f.Close() // a killed replica releases nothing
}

// A slowListing lets a replica begin to plan in a new cluster while it still has the old one's keys.
type slowListing struct{ *client.Client }

func (c slowListing) List(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	page, err := c.Client.List(ctx, l)
	sleep(ctx, 3*time.Second)
	return page, err
}

func (w *workers) open(_ context.Context, _ string, lease *holder.Lease) (bool, error) {
	w.guard.Lock()
	defer w.guard.Unlock()
	w.leases[lease.Key()] = lease
	return true, nil
}

func (w *workers) allServed() bool {
	w.guard.Lock()
	defer w.guard.Unlock()
	for _, lease := range w.leases {
		if lease.AssertHeld() != nil {
			return false
		}
	}
	return len(w.leases) == 2*len(partitions)
}

// TestChurnServesEveryListedTenant checks after each fault that no tenant stays without an owner.
// Replay a seed's faults with: LONG_TESTS=1 go test -run 'TestChurnServesEveryListedTenant/SEED$'
func TestChurnServesEveryListedTenant(t *testing.T) {
	longtest.Require(t)
	eachSeed(t, func(l storeLab, random *rand.Rand) {
		w := &workers{storeLab: l, leases: make(map[string]*holder.Lease)}
		l.deploy(4)
		w.add(l.running...)
		l.until(30*time.Second, "every tenant is served", w.allServed)
		w.replace(l.voters()) // the spare recovers the cluster without records
		w.heal()
		for range 2 {
			w.inject(random)
		}
		w.heal()
		l.kill(slices.Clone(l.running)...)
		w.members.Wait()
	})
}

func (w *workers) replace(victims []*replica) {
	w.kill(victims...)
	w.add(w.launchMany(len(victims))...)
}

func (w *workers) inject(random *rand.Rand) {
	victims := slices.DeleteFunc(slices.Clone(w.running), func(*replica) bool { return random.IntN(3) == 0 })
	outage := time.Duration(random.IntN(45_000)) * time.Millisecond
	switch random.IntN(4) {
	case 0:
		w.replace(w.voters())
	case 1:
		w.replace(victims)
	case 2:
		defer w.isolate(w.running[:1+random.IntN(len(w.running))]...)()
	case 3:
		w.store.set(func() { w.store.down = true })
		defer w.store.set(func() { w.store.down = false })
	}
	time.Sleep(outage)
}

// heal waits for a working cluster, and then for the tenants.
func (w *workers) heal() {
	w.Helper()
	time.Sleep(holder.DefaultTTL) // the gates of killed replicas close
	w.granting(serveAgain + defaultRound)
	w.agreed(15 * time.Second)
	w.until(30*time.Second, "every tenant is served", w.allServed)
	w.settle(time.Minute)
}
