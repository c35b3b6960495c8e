package seats

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/client"
	"example.com/tenure/internal/clusterrecord"
	"example.com/tenure/internal/storeuse"
)

// serveAgain is how soon after a loss the fleet must grant keys again.
const serveAgain = 45 * time.Second

// A memoryStore holds the record, and can simulate the faults of a store.
type memoryStore struct {
	mu       sync.Mutex
	stored   []byte
	mark     []byte // of package storeuse
	down     bool
	readOnly bool
	cut      []string // the hosts that cannot reach it
	muted    []string // the hosts that cannot write
	// readDelay passes between a read and its response. lastRead is the start of the last one that had a response.
	readDelay   time.Duration
	lastRead    time.Time
	unpermitted atomic.Bool // a member of the fleet uses no permits
	// swapDelay passes between a swap and its response.
	swapDelay time.Duration
	// onSwap, if set, can fail a swap before it is applied, or afterwards.
	onSwap func(host string, next record, applied bool) error
}

func (s *memoryStore) set(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

func (s *memoryStore) record() record {
	s.mu.Lock()
	defer s.mu.Unlock()
	return decoded(s.stored)
}

func decoded(stored []byte) record {
	r := record{stored: stored}
	_ = r.decode() // an absent record stays absent
	return r
}

// A storeView is one host's connection to a store.
type storeView struct {
	*memoryStore
	host string
}

func (v storeView) connect(ctx context.Context) error {
	sleep(ctx, 5*time.Millisecond)
	v.mu.Lock()
	silent := v.down || slices.Contains(v.cut, v.host)
	v.mu.Unlock()
	if silent {
		<-ctx.Done()
	}
	return ctx.Err()
}

func (v storeView) Read(ctx context.Context) ([]byte, error) {
	began := time.Now()
	if err := v.connect(ctx); err != nil {
		return nil, err
	}
	v.mu.Lock()
	stored, delay := v.stored, v.readDelay
	v.mu.Unlock()
	sleep(ctx, delay)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	v.set(func() { v.lastRead = began })
	return stored, nil
}

func (s *memoryStore) allUsePermits(context.Context, *client.Client) (bool, error) {
	return !s.unpermitted.Load(), nil
}

// useStore configures a replica for automatic recovery.
func useStore(cfg *Config, s *memoryStore, host string) {
	cfg.Record = storeView{s, host}
	cfg.AllUsePermits = s.allUsePermits
}

func (v storeView) Swap(ctx context.Context, old, next []byte) error {
	if err := v.connect(ctx); err != nil {
		return err
	}
	v.mu.Lock()
	defer sleep(ctx, v.swapDelay)
	defer v.mu.Unlock()
	switch {
	case v.readOnly || slices.Contains(v.muted, v.host):
		return errors.New("the store is read-only")
	case !bytes.Equal(old, v.stored):
		return clusterrecord.ErrChanged
	case v.onSwap == nil:
		v.stored = next
		return nil
	}
	if err := v.onSwap(v.host, decoded(next), false); err != nil {
		return err
	}
	v.stored = next
	return v.onSwap(v.host, decoded(next), true)
}

// A markView is a host's connection to the store's mark.
type markView struct{ storeView }

func (v markView) Read(ctx context.Context) (mark []byte, err error) {
	err = v.connect(ctx)
	v.set(func() { mark = v.mark })
	return mark, err
}

func (v markView) Swap(ctx context.Context, old, next []byte) error {
	if err := v.connect(ctx); err != nil {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if !bytes.Equal(old, v.mark) {
		return clusterrecord.ErrChanged
	}
	v.mark = next
	return nil
}

// A storeLab is a lab whose replicas share a store.
type storeLab struct {
	*lab
	store *memoryStore
}

func simulateWithStore(t *testing.T, scenario func(storeLab)) {
	simulate(t, func(l *lab) { scenario(storeLab{l, new(memoryStore)}) })
}

func noTenants(context.Context) (uint64, error) { return 0, nil }

// launch starts a replica with automatic recovery.
func (l storeLab) launch(cfg Config) *replica {
	l.Helper()
	useStore(&cfg, l.store, cfg.Node.ID)
	if cfg.StoredEpoch == nil {
		cfg.StoredEpoch = noTenants
	}
	r := l.start(cfg)
	r.store.bound.Store(true)
	return r
}

// serve starts a replica that keeps the store's mark, as package service does. The store has no tenants.
func (l storeLab) serve(cfg Config, automatic bool) (r *replica) {
	l.Helper()
	use := &storeuse.User{Slot: markView{storeView{l.store, cfg.Node.ID}}, Fleet: cfg.Name, Log: hclog.NewNullLogger()}
	cfg.StoreUse = use
	cfg.StoredEpoch = noTenants
	cfg.Record = nil
	if automatic {
		r = l.launch(cfg)
	} else {
		r = l.start(cfg)
	}
	use.Cluster = func() string { return r.Lineage().ClusterID }
	r.life.start(use.Defend)
	r.life.start(func(ctx context.Context) {
		for r.Ready() != nil && ctx.Err() == nil {
			sleep(ctx, time.Second)
		}
		use.Mark(ctx)
	})
	return r
}

func (l storeLab) launchMany(n int) (started []*replica) {
	for range n {
		started = append(started, l.launch(l.config()))
	}
	return started
}

// deploy starts a new fleet, and returns its cluster's ID.
func (l storeLab) deploy(n int) string {
	l.Helper()
	l.ready(l.launchMany(n)...)
	l.settle(15 * time.Second)
	l.granting(15 * time.Second)
	l.awaitMark()
	return l.agreed(time.Second)
}

func (l storeLab) awaitMark() {
	l.Helper()
	l.until(15*time.Second, "the record's mark", func() bool { return l.store.record().Permits })
}

// agreed waits until all replicas use the recorded cluster, and returns its ID.
func (l storeLab) agreed(limit time.Duration) (cluster string) {
	l.Helper()
	l.until(limit, "all replicas use the recorded cluster", func() bool {
		cluster = l.store.record().ClusterID
		return !slices.ContainsFunc(l.running, func(r *replica) bool {
			own := r.local.status()
			return own.Seats.ClusterID != cluster || !own.Seats.Connected || own.ClusterID != "" && own.ClusterID != cluster
		})
	})
	return cluster
}

// recovered waits for a successor of the old cluster that works.
func (l storeLab) recovered(old string, limit time.Duration) {
	l.Helper()
	l.granting(limit)
	l.agreed(5 * time.Second)
	if r := l.store.record(); !slices.Contains(r.Predecessors, old) {
		l.Fatalf("the record does not list %s as a predecessor: %s", old, r.stored)
	}
	l.healthy()
}

// kept checks that the cluster was never replaced.
func (l storeLab) kept(cluster string) {
	l.Helper()
	if r := l.store.record(); r.ClusterID != cluster {
		l.Fatalf("cluster %s was replaced: %s", cluster, r.stored)
	}
	l.agreed(15 * time.Second)
	l.healthy()
}

// cutFromStore replaces the list of the replicas that cannot reach the store.
func (l storeLab) cutFromStore(replicas ...*replica) {
	l.store.set(func() { l.store.cut = hostsOf(replicas) })
}

func hostsOf(replicas []*replica) (hosts []string) {
	for _, r := range replicas {
		hosts = append(hosts, r.host.name)
	}
	return hosts
}

func (l storeLab) awaitRound(round int) {
	l.Helper()
	l.until(time.Minute, "a challenge", func() bool { return l.store.record().Challenge >= round })
}
