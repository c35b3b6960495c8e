package contender

import (
	"context"
	"fmt"
	"hash/fnv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// An EtcdFleet is one replica of a multi-tenant service on etcd. Each replica keeps a key
// under its session and watches the keys of the others. Rendezvous hashing selects a
// tenant's replica, which campaigns for it in an election. A paused replica can believe
// that it still leads: [EtcdFleet.Fence] detects that.
type EtcdFleet struct {
	EtcdFleetConfig
	client  *clientv3.Client
	running sync.WaitGroup
	life    context.Context
	end     context.CancelFunc

	mu      sync.Mutex
	session *concurrency.Session // the newest: under load one may not outlive its TTL
	members map[string]bool
	tenants map[string]*candidacy // those that this replica is to serve, and those that it still serves
	changed chan struct{}         // closed when something about the tenants changes
	leaves  bool
}

// An EtcdFleetConfig describes a replica.
type EtcdFleetConfig struct {
	Addrs         []string // of etcd
	Name, Replica string
	Tenants       []string
	TTL           time.Duration
	Open, Close   func(tenant string)
}

// A candidacy is a tenant that the replica serves or campaigns for.
type candidacy struct {
	cancel context.CancelFunc
	mine   bool // still, or again while it ends
	serves bool
	won    clientv3.Cmp  // holds while the latest election is still won
	opened chan struct{} // closed when it first serves
	once   sync.Once
}

// settleTime is for how long members have to be the same before tenants move.
const settleTime = 100 * time.Millisecond

// EtcdWatchDelay is enough for a new watch to become current. etcd catches up new watches
// every 100 ms, so an earlier release reaches a waiter late.
const EtcdWatchDelay = 250 * time.Millisecond

// JoinEtcdFleet starts a replica.
func JoinEtcdFleet(ctx context.Context, cfg EtcdFleetConfig) (*EtcdFleet, error) {
	client, err := DialEtcd(cfg.Addrs)
	if err != nil {
		return nil, err
	}
	f := &EtcdFleet{EtcdFleetConfig: cfg, client: client, members: make(map[string]bool), tenants: make(map[string]*candidacy), changed: make(chan struct{})}
	f.life, f.end = context.WithCancel(context.Background())
	err = f.announce(ctx)
	var before *clientv3.GetResponse
	if err == nil {
		before, err = client.Get(ctx, f.prefix(), clientv3.WithPrefix())
	}
	if err != nil {
		client.Close()
		return nil, err
	}
	for _, kv := range before.Kvs {
		f.members[strings.TrimPrefix(string(kv.Key), f.prefix())] = true
	}
	f.running.Go(func() { f.follow(before.Header.Revision + 1) })
	f.running.Go(f.keepSession)
	return f, nil
}

// announce makes this replica a member, under a new session.
func (f *EtcdFleet) announce(ctx context.Context) error {
	session, err := concurrency.NewSession(f.client, concurrency.WithTTL(int(f.TTL/time.Second)))
	if err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.session = session
	if f.leaves {
		return nil
	}
	_, err = f.client.Put(ctx, f.prefix()+f.Replica, "", clientv3.WithLease(session.Lease()))
	return err
}

// newest returns the newest session.
func (f *EtcdFleet) newest() *concurrency.Session {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.session
}

// keepSession replaces a session that has expired.
func (f *EtcdFleet) keepSession() {
	for {
		select {
		case <-f.newest().Done():
		case <-f.life.Done():
			return
		}
		if err := f.announce(f.life); err != nil {
			time.Sleep(settleTime)
		}
	}
}

func (f *EtcdFleet) prefix() string { return "/" + f.Name + "/m/" }

// follow keeps the members, and moves tenants once they have settled.
func (f *EtcdFleet) follow(revision int64) {
	changes := f.client.Watch(f.life, f.prefix(), clientv3.WithPrefix(), clientv3.WithRev(revision))
	settled := time.NewTimer(settleTime)
	defer settled.Stop()
	for {
		select {
		case r, ok := <-changes:
			if !ok {
				return
			}
			f.mu.Lock()
			for _, e := range r.Events {
				member := strings.TrimPrefix(string(e.Kv.Key), f.prefix())
				delete(f.members, member)
				if e.Type == clientv3.EventTypePut {
					f.members[member] = true
				}
			}
			f.mu.Unlock()
			settled.Reset(settleTime)
		case <-settled.C:
			f.rebalance()
		case <-f.life.Done():
			return
		}
	}
}

// rebalance campaigns for what is this replica's now, and gives up what is not.
func (f *EtcdFleet) rebalance() {
	f.mu.Lock()
	defer f.mu.Unlock()
	hashes := make(map[string]uint64, len(f.members))
	for member := range f.members {
		hashes[member] = hashOf(member)
	}
	for _, tenant := range f.Tenants {
		mine := !f.leaves && highest(tenant, hashes) == f.Replica
		if c := f.tenants[tenant]; c != nil {
			c.mine = mine
			if !mine {
				time.AfterFunc(EtcdWatchDelay, c.cancel) // let the successor queue first
			}
		} else if mine {
			f.stand(tenant)
		}
	}
}

// stand campaigns for a tenant. It is called with the lock held.
func (f *EtcdFleet) stand(tenant string) {
	ctx, cancel := context.WithCancel(f.life)
	f.tenants[tenant] = &candidacy{cancel: cancel, mine: true, opened: make(chan struct{})}
	f.running.Go(func() { f.campaign(ctx, tenant) })
}

// campaign serves a tenant whenever it wins, until ctx ends.
func (f *EtcdFleet) campaign(ctx context.Context, tenant string) {
	for ctx.Err() == nil {
		session, key := f.newest(), "/"+f.Name+"/t/"+tenant
		e := concurrency.NewElection(session, key)
		if err := e.Campaign(ctx, f.Replica); err != nil {
			// One that is cancelled while it puts its key leaves it there, before all others.
			_, _ = f.client.Delete(f.client.Ctx(), fmt.Sprintf("%s/%x", key, session.Lease()))
			time.Sleep(settleTime)
			continue
		}
		f.mu.Lock()
		f.tenants[tenant].won = clientv3.Compare(clientv3.CreateRevision(e.Key()), "=", e.Rev())
		f.mu.Unlock()
		f.Open(tenant)
		f.set(tenant, true)
		select {
		case <-ctx.Done():
		case <-session.Done():
		}
		f.set(tenant, false)
		f.Close(tenant)
		_ = e.Resign(f.client.Ctx())
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	again := f.tenants[tenant].mine && f.life.Err() == nil
	delete(f.tenants, tenant)
	if again {
		f.stand(tenant)
	}
	f.wake()
}

func (f *EtcdFleet) set(tenant string, serves bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	c := f.tenants[tenant]
	c.serves = serves
	c.once.Do(func() { close(c.opened) })
	f.wake()
}

func (f *EtcdFleet) wake() {
	close(f.changed)
	f.changed = make(chan struct{})
}

// Serves reports whether this replica serves the tenant, and who should.
func (f *EtcdFleet) Serves(tenant string) (here bool, owner string, changed <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	hashes := make(map[string]uint64, len(f.members))
	for member := range f.members {
		hashes[member] = hashOf(member)
	}
	c := f.tenants[tenant]
	return c != nil && c.serves, highest(tenant, hashes), f.changed
}

// Fence reports whether this replica still leads the tenant's election. It compares the
// election's revision in a read-only transaction, which takes a round trip but no commit.
func (f *EtcdFleet) Fence(ctx context.Context, tenant string) bool {
	f.mu.Lock()
	c := f.tenants[tenant]
	if c == nil {
		f.mu.Unlock()
		return false
	}
	won := c.won
	f.mu.Unlock()
	response, err := f.client.Txn(ctx).If(won).Commit()
	return err == nil && response.Succeeded
}

// Wake campaigns for a tenant that is not in Tenants. The channel is closed when
// this replica has opened it.
func (f *EtcdFleet) Wake(tenant string) <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.tenants[tenant] == nil {
		f.Tenants = append(f.Tenants, tenant)
		f.stand(tenant)
	}
	return f.tenants[tenant].opened
}

// Drain leaves the members, and returns when no tenant is served here.
func (f *EtcdFleet) Drain(ctx context.Context) error {
	if _, err := f.client.Delete(ctx, f.prefix()+f.Replica); err != nil {
		return err
	}
	f.mu.Lock()
	f.leaves = true
	f.mu.Unlock()
	for {
		f.mu.Lock()
		left, changed := len(f.tenants), f.changed
		f.mu.Unlock()
		if left == 0 {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Cut ends the connection, as if the replica's host had died.
func (f *EtcdFleet) Cut() { f.client.Close() }

// End stops the replica.
func (f *EtcdFleet) End() error {
	f.end()
	f.running.Wait()
	_ = f.newest().Close()
	return f.client.Close()
}

func hashOf(s string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(s))
	return h.Sum64()
}

// highest is rendezvous hashing.
func highest(tenant string, members map[string]uint64) (owner string) {
	var best uint64
	t := hashOf(tenant)
	for member, h := range members {
		x := (t ^ h) * 0xbf58476d1ce4e5b9
		x = (x ^ x>>31) * 0x94d049bb133111eb
		if x ^= x >> 29; owner == "" || x > best {
			owner, best = member, x
		}
	}
	return owner
}
