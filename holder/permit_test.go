package holder

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/permit"
)

// A permitted is a holder that needs permits, and whose client is pinned to the cluster "a".
type permitted struct {
	*testing.T
	*Holder
	store  *starvedStore
	source *permit.Source
}

// An admittingStore stands for the client of a replica with automatic recovery.
type admittingStore struct {
	tenure.Store
	source *permit.Source
}

func (s admittingStore) Acquire(ctx context.Context, req tenure.AcquireRequest) []tenure.Result {
	if err := s.source.Admit(req.Owner); err != nil {
		return []tenure.Result{{Err: err}}
	}
	return s.Store.Acquire(ctx, req)
}

func withPermits(t *testing.T, test func(p permitted)) {
	synctest.Test(t, func(t *testing.T) {
		source := permit.NewSource(tenure.MonotonicClock(), tenure.MonotonicClock())
		source.Switch("a", func() {})
		time.Sleep(time.Hour) // the holder's clock has another origin
		store, h := startStarvable(t, Config{})
		h.mu.Lock()
		h.store = admittingStore{store, source}
		h.mu.Unlock()
		test(permitted{t, h, store, source})
	})
}

func (p permitted) grant(cluster string, d time.Duration) {
	p.source.Extend(cluster, p.source.Now(), d)
}

func (p permitted) hold(key string, options ...Option) *Lease {
	p.Helper()
	l, err := p.Acquire(p.Context(), key, options...)
	if err != nil {
		p.Fatal(err)
	}
	return l
}

// closesIn checks that a gate stays open for exactly d, and that its context ends with it.
func (p permitted) closesIn(l *Lease, d time.Duration) {
	p.Helper()
	done := l.Context().Done()
	time.Sleep(d - time.Millisecond)
	if err := l.AssertHeld(); err != nil {
		p.Fatalf("closed early: %v", err)
	}
	time.Sleep(time.Millisecond)
	synctest.Wait()
	select {
	case <-done:
	default:
		p.Error("the context has outlived the permit")
	}
	if err := l.AssertHeld(); !errors.Is(err, tenure.ErrFenced) || !strings.Contains(err.Error(), permit.Expired) {
		p.Fatalf("after the permit, the gate says: %v", err)
	}
}

func TestGateClosesWithItsPermitAndResumes(t *testing.T) {
	withPermits(t, func(p permitted) {
		p.grant("a", 27*time.Second)
		l := p.hold("key")
		sign := p.hold("sign", permit.Exempt)
		p.closesIn(l, 27*time.Second)

		time.Sleep(5 * time.Minute)
		if l.Err() != nil || l.AssertHeld() == nil || sign.AssertHeld() != nil {
			p.Fatalf("during the outage: the lease says %v, its gate %v, and the sign %v", l.Err(), l.AssertHeld(), sign.AssertHeld())
		}
		p.grant("a", 27*time.Second)
		time.Sleep(lookout)
		synctest.Wait()
		p.closesIn(l, 27*time.Second-lookout)
	})
}

// No renewal falls between the extension and the end of the first permit.
func TestExtendedPermitKeepsTheGateOpen(t *testing.T) {
	withPermits(t, func(p permitted) {
		p.grant("a", 700*time.Millisecond)
		l := p.hold("key")
		ctx := l.Context()
		p.grant("a", 20*time.Second)
		p.grant("a", time.Second)
		time.Sleep(10 * time.Second)
		if err := ctx.Err(); err != nil {
			p.Fatal(err)
		}
		p.closesIn(l, 10*time.Second)
	})
}

func TestLifelineRespectsThePermit(t *testing.T) {
	withPermits(t, func(p permitted) {
		p.grant("a", 27*time.Second)
		l := p.hold("key")
		p.store.starve(true)
		defer p.store.starve(false)
		time.Sleep(27*time.Second - time.Millisecond)
		if err := l.AssertHeld(); err != nil {
			p.Fatalf("the lifeline has not renewed: %v", err)
		}
		time.Sleep(time.Millisecond)
		if l.AssertHeld() == nil {
			p.Error("the gate has outlived the permit")
		}
	})
}

func TestAcquireWaitsForAPermit(t *testing.T) {
	withPermits(t, func(p permitted) {
		ctx, cancel := context.WithTimeout(p.Context(), time.Minute)
		defer cancel()
		_, err := p.Acquire(ctx, "key")
		var unavailable *tenure.UnavailableError
		if !errors.As(err, &unavailable) || unavailable.MaybeApplied || !strings.Contains(err.Error(), permit.Expired) || p.store.Get("key").Record.Epoch != 0 {
			p.Fatalf("got %v, and the record %+v", err, p.store.Get("key").Record)
		}
		time.AfterFunc(time.Minute, func() { p.grant("a", time.Minute) })
		if err := p.hold("key").AssertHeld(); err != nil {
			p.Error(err)
		}
		p.source.Stop()
		if _, err := p.Acquire(p.Context(), "other"); !errors.Is(err, tenure.ErrStopped) {
			p.Errorf("after the replica has closed: %v", err)
		}
	})
}

// The store keeps renewing, as a replaced cluster does.
func TestPermitOfAnotherClusterOpensNoGate(t *testing.T) {
	withPermits(t, func(p permitted) {
		p.grant("a", 15*time.Second)
		old := p.hold("old")
		p.grant("b", time.Hour)
		time.Sleep(time.Second)
		p.source.Switch("b", func() {})
		p.hold("new")
		p.closesIn(old, 14*time.Second)
	})
}

// A response that arrives after a switch may come from either cluster, so the holder asks again.
func TestGrantDuringASwitchIsRepeated(t *testing.T) {
	withPermits(t, func(p permitted) {
		p.grant("a", time.Hour)
		blocker := p.hold("key")
		time.AfterFunc(time.Second, func() {
			p.grant("b", 20*time.Second)
			p.source.Switch("b", func() {})
			blocker.Release(p.Context())
		})
		began := time.Now()
		l, err := p.AcquireWait(p.Context(), "key")
		if err != nil {
			p.Fatal(err)
		}
		if time.Since(began) == time.Second {
			p.Error("the holder has used the grant that it requested before the switch")
		}
		p.closesIn(l, 21*time.Second-time.Since(began))
	})
}

// The holder learns of its permits only during its first request.
func TestFirstGrantDuringASwitchIsRepeated(t *testing.T) {
	withPermits(t, func(p permitted) {
		p.grant("a", time.Hour)
		p.grant("b", time.Hour)
		p.store.Acquire(p.Context(), tenure.AcquireRequest{Owner: "other/1", Asks: []tenure.Ask{{Key: "key", RequestID: "r", TTL: time.Second}}})
		time.AfterFunc(time.Second/2, func() { p.source.Switch("b", func() {}) })
		began := time.Now()
		if _, err := p.AcquireWait(p.Context(), "key"); err != nil {
			p.Fatal(err)
		}
		if time.Since(began) <= time.Second+time.Millisecond {
			p.Error("the holder has used the grant that it requested before the switch")
		}
	})
}

func TestFirstAcquireIsNotRepeated(t *testing.T) {
	withPermits(t, func(p permitted) {
		p.grant("a", time.Hour)
		began := time.Now()
		p.hold("key")
		if took := time.Since(began); took != 0 {
			p.Errorf("it took %v", took)
		}
	})
}

// Another replica of the same cluster may acquire a key for the holder to adopt.
func TestHolderUsesOneClusterWithPermits(t *testing.T) {
	withPermits(t, func(p permitted) {
		p.grant("a", time.Hour)
		p.hold("key")
		for cluster, admitted := range map[string]bool{"a": true, "b": false} {
			other := permit.NewSource(tenure.MonotonicClock(), tenure.MonotonicClock())
			other.Switch(cluster, func() {})
			if err := other.Admit(p.Owner()); (err == nil) != admitted {
				p.Errorf("a client of cluster %s says: %v", cluster, err)
			}
		}
	})
}
