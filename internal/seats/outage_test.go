package seats

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/internal/httpapi"
)

// awaitKey queues a replica for a key. The result has its lease once it has got one.
func (l storeLab) awaitKey(r *replica, key string) *atomic.Pointer[holder.Lease] {
	got := new(atomic.Pointer[holder.Lease])
	go func() {
		lease, _ := r.holder.AcquireWait(r.life.ctx, key)
		got.Store(lease)
	}()
	return got
}

// With two replicas, the status of each already has a problem.
func TestReplicaWithoutTheStoreReleasesItsKeys(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.deploy(2)
		alone, other := l.running[0], l.running[1]
		next := l.awaitKey(other, alone.own.Key())
		l.cutFromStore(alone)
		l.until(45*time.Second, "the key moves", func() bool { return next.Load() != nil })
		l.must(next.Load().AssertHeld())
		l.refused(alone.own.Err(), "another replica can")
		l.refused(alone.CheckPermit(), "cannot use the store's record")

		l.cutFromStore()
		l.must(next.Load().Release(l.Context()))
		l.ready(alone)
		l.healthy()
	})
}

// The owner reaches the store again later than the replica that waits for its key.
func TestLeaseOutlastsASharedOutage(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.deploy(3)
		owner := l.running[0]
		next := l.awaitKey(l.running[1], owner.own.Key())
		l.store.set(func() { l.store.down = true })
		time.Sleep(defaultPermit + 3*forfeitAfter)
		l.cutFromStore(owner)
		l.store.set(func() { l.store.down = false })
		time.Sleep(forfeitAfter / 2)
		l.cutFromStore()
		l.until(2*readInterval, "the lease resumes", func() bool { return owner.own.AssertHeld() == nil })
		time.Sleep(2 * forfeitAfter)
		l.must(owner.own.AssertHeld())
		if next.Load() != nil {
			l.Error("the key has moved")
		}
	})
}

func TestPermitOfThePreviousReleaseIsInferred(t *testing.T) {
	for want, seats := range map[bool][]httpapi.Seats{
		true:  {{Permits: true}, {Permits: true, Permitted: true, Problem: "only 2 of 3 seats are held"}},
		false: {{}, {Permits: true, Problem: "automatic recovery waits: cannot use the store's record"}},
	} {
		for _, s := range seats {
			if hasPermit(httpapi.Status{Seats: &s}) != want {
				t.Errorf("%+v: want %v", s, want)
			}
		}
	}
}

// A oneConnection is a store that admits no new connection. A read retries until the existing
// one is free, and loses it if it is cancelled.
type oneConnection struct {
	storeView
	inUse *atomic.Bool
}

func (c oneConnection) Read(ctx context.Context) ([]byte, error) {
	for c.inUse.Swap(true) {
		sleep(ctx, 70*time.Millisecond)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
	stored, err := c.storeView.Read(ctx)
	c.inUse.Store(err != nil)
	return stored, err
}

func TestSlowStoreKeepsItsConnection(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		l.deploy(1)
		cfg := l.config()
		useStore(&cfg, l.store, cfg.Node.ID)
		cfg.Record = oneConnection{storeView{l.store, cfg.Node.ID}, new(atomic.Bool)}
		r := l.start(cfg)
		l.ready(r)
		work := r.own.Context()
		for _, delay := range []time.Duration{5 * time.Second, 0, 10 * time.Second} {
			l.store.set(func() { l.store.readDelay = delay })
			time.Sleep(defaultPermit + time.Second)
			l.must(context.Cause(work))
		}
	})
}

// The replacements' seeds do not lead to the old replicas.
func TestReplacingAllReplicasTogether(t *testing.T) {
	for name, c := range map[string]struct{ beforeSignal, draining time.Duration }{
		"a short drain": {0, 8 * time.Second},
		"a long drain":  {0, 30 * time.Second},
		"a late signal": {8 * time.Second, 0}, // a fleet of 0.8.0 looks the same
	} {
		t.Run(name, func(t *testing.T) {
			simulateWithStore(t, func(l storeLab) {
				cluster := l.deploy(3)
				old := l.running
				l.isolate(old...)
				began := time.Now()
				w := l.witness()
				w.add(l.launchMany(3)...)
				time.Sleep(c.beforeSignal)
				for _, r := range old {
					r.HandOver()
				}
				time.Sleep(c.draining)
				l.stop(old...)
				l.recovered(cluster, 50*time.Second-time.Since(began))
			})
		})
	}
}

func TestRecoveryBlamesNoStoreAndAnnouncesNoWait(t *testing.T) {
	simulateWithStore(t, func(l storeLab) {
		old := l.deploy(3)
		l.lose(l.voters()[:2]...)
		survivor := l.running[0]
		l.until(serveAgain, "the permit ends", func() bool { return !survivor.Seats().Permitted })
		l.must(survivor.CheckPermit())
		l.recovered(old, serveAgain)
		if log := l.logged(); !strings.Contains(log, "recovered the cluster") || strings.Contains(log, "grants nothing") {
			l.Error("the log does not describe the recovery")
		}
	})
}
