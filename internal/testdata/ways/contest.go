package ways

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/holder"
	"example.com/tenure/internal/clusterrecord"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/internal/seats"
	"example.com/tenure/internal/wire/wiretest"
	"example.com/tenure/lock"
	"example.com/tenure/node"
)

// InVirtualTime tests the rows of an integration, or with "" those of the main module, unless they need
// real time. supplied has the contenders that the table lacks, by the row's name.
func InVirtualTime(t *testing.T, integration string, supplied map[string]Contender) {
	c := newContest(t, supplied, func(w Way) bool { return w.Integration == integration && !w.RealTime })
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // Let pending dials and closing connections finish.
		network := wiretest.NewNet()
		c.run(t, startKeeper, []string{"r1:1", "r2:1", "r3:1"}, func(name string) node.Network { return network.Host(name) })
	})
	c.check(t)
}

// InRealTime is like [InVirtualTime], but tests all rows on replicas of package service. It is a long test.
func InRealTime(t *testing.T, integration string, supplied map[string]Contender) {
	longtest.Require(t)
	c := newContest(t, supplied, func(w Way) bool { return w.Integration == integration })
	c.run(t, startService, []string{freeport.For(t), freeport.For(t), freeport.For(t)}, func(string) node.Network { return node.TCP() })
	c.check(t)
}

// A contest is one run of the scenario, in which each way has its own key.
type contest struct {
	entries  []*entry
	dir      string
	replicas [replicaCount]Replica

	partition                 *partition
	cutAt, replacedAt, lastAt time.Time // The old cluster has still responded at lastAt.
}

// An entry is a way in a contest.
type entry struct {
	Way
	key     string
	history history
	// These say that the key was held in the old cluster, and in its successor.
	heldInOld, heldInNew bool
}

func newContest(t *testing.T, supplied map[string]Contender, selected func(Way) bool) *contest {
	c := &contest{dir: t.TempDir()}
	used := 0
	for i, way := range Table {
		if !selected(way) {
			continue
		}
		if way.Contend == nil {
			way.Contend = supplied[way.Name]
			used++
		}
		if way.Contend == nil {
			t.Fatalf("the test supplies no contender for the row %q", way.Name)
		}
		c.entries = append(c.entries, &entry{Way: way, key: fmt.Sprintf("way%03d", i), history: history{errors: make(map[string]error)}})
	}
	if len(c.entries) == 0 || used != len(supplied) {
		t.Fatalf("the table has %d rows for this test, which use %d of its %d contenders", len(c.entries), used, len(supplied))
	}
	t.Cleanup(func() {
		if t.Failed() {
			log, _ := os.ReadFile(c.logPath())
			t.Logf("the replicas' log:\n%s", log)
		}
	})
	return c
}

func (c *contest) logPath() string { return filepath.Join(c.dir, "log") }

func (c *contest) store() durable.Backend { return durable.Dir(filepath.Join(c.dir, "store")) }

type starter func(context.Context, host) (Replica, error)

// run has the scenario. The partition begins once the first replica owns all keys, and the other two contend.
func (c *contest) run(t *testing.T, start starter, addrs []string, networkOf func(name string) node.Network) {
	c.partition = newPartition()
	log, err := os.Create(c.logPath())
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	defer c.closeReplicas()
	if err := c.startReplicas(t.Context(), start, addrs, networkOf, log); err != nil {
		t.Fatal(err)
	}
	old := c.awaitCluster(t)

	ctx, cancel := context.WithCancel(t.Context())
	var contenders sync.WaitGroup
	defer contenders.Wait()
	defer cancel()
	defer c.partition.heal()
	c.contend(ctx, &contenders, first)
	c.awaitAll(first, func(e *entry, held bool) bool {
		e.heldInOld = e.heldInOld || held
		return e.heldInOld && e.history.has(func(term) bool { return true })
	})
	c.contend(ctx, &contenders, second)
	time.Sleep(time.Second) // The old side takes both slots of a lock with a limit.
	c.contend(ctx, &contenders, third)
	time.Sleep(2 * time.Second)

	c.cutAt = time.Now()
	c.partition.begin()
	if !await(2*time.Minute, func() bool { return slices.Contains(c.record(ctx).Predecessors, old) }) {
		t.Fatal("inconclusive: the cluster was not replaced")
	}
	c.replacedAt = time.Now()
	c.awaitAll(third, func(e *entry, held bool) bool {
		e.heldInNew = e.heldInNew || held
		return e.heldInNew && e.history.has(c.onNewSide)
	})
	time.Sleep(holder.DefaultTTL / 2) // Each contender of the old side renews or tries again meanwhile.

	c.lastAt = time.Now()
	if _, err := c.list(first); err != nil {
		t.Fatalf("inconclusive: the old cluster no longer runs: %v", err)
	}
	if now := c.status(ctx, first).ClusterID; now != old {
		t.Fatalf("inconclusive: the old side has the cluster %q instead of %q", now, old)
	}
	c.partition.heal()
	time.Sleep(holder.DefaultTTL / 2) // The old side reads the record again, which must not reopen its gates.
}

func (c *contest) startReplicas(ctx context.Context, start starter, addrs []string, networkOf func(string) node.Network, log *os.File) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var starting sync.WaitGroup
	var errs [replicaCount]error
	for i, addr := range addrs {
		name := fmt.Sprint("r", i+1)
		beyond := func(to string) bool { return slices.Contains(addrs, to) && (to == addrs[third]) != (i == third) }
		h := host{
			name: name, addr: addr, dir: filepath.Join(c.dir, name), seeds: addrs, store: c.store(),
			network: &dividedNetwork{networkOf(name), c.partition, beyond},
			log:     hclog.New(&hclog.LoggerOptions{Name: name, Output: log, Level: hclog.Warn, TimeFormat: clockFormat}),
		}
		if i != third {
			h.store = dividedBackend{h.store, c.partition}
		}
		starting.Go(func() {
			r, err := start(ctx, h)
			if err != nil {
				errs[i] = fmt.Errorf("start %s: %w", name, err)
				return
			}
			r.Name = name
			r.Addr = addr
			r.Network = h.network
			r.holder = r.newHolder(r.Cluster)
			r.Locks = lock.New(r.holder)
			c.replicas[i] = r
		})
	}
	starting.Wait()
	return errors.Join(errs[:]...)
}

func (c *contest) closeReplicas() {
	var closing sync.WaitGroup
	for _, r := range c.replicas {
		if r.close != nil {
			closing.Go(func() {
				closeHolder(r.holder)
				_ = r.close() // A voter may find no successor.
			})
		}
	}
	closing.Wait()
}

// awaitCluster returns the cluster's ID once all replicas vote. It also waits for the record's mark,
// without which the successor would wait before its first grant, and so hide a short overlap.
func (c *contest) awaitCluster(t *testing.T) string {
	var s httpapi.Status
	if !await(time.Minute, func() bool {
		s = c.status(t.Context(), first)
		voters := slices.DeleteFunc(slices.Clone(s.Members), func(m httpapi.Member) bool { return !m.Voter })
		return len(voters) == replicaCount && c.record(t.Context()).Permits
	}) {
		t.Fatalf("the cluster is incomplete: %+v, with the record %+v", s, c.record(t.Context()))
	}
	return s.ClusterID
}

// contend starts a replica's contenders.
func (c *contest) contend(ctx context.Context, contenders *sync.WaitGroup, replica int) {
	for _, e := range c.entries {
		candidate := &Candidate{Replica: c.replicas[replica], Key: e.key, history: &e.history, partition: c.partition}
		contenders.Go(func() {
			for ; ctx.Err() == nil; sleep(ctx, retryInterval) {
				err := e.Contend(ctx, candidate)
				if ctx.Err() == nil {
					e.history.noteError(candidate.Name, err)
				}
			}
		})
	}
}

// awaitAll waits until done is true for all entries. held says whether the replica's cluster lists the
// entry's key as held. After a timeout, [contest.check] names the entries.
func (c *contest) awaitAll(replica int, done func(e *entry, held bool) bool) {
	await(45*time.Second, func() bool {
		views, _ := c.list(replica) // A new cluster needs a moment to start.
		all := true
		for _, e := range c.entries {
			held := slices.ContainsFunc(views, func(v tenure.View) bool {
				return strings.Contains(v.Record.Key, e.key) && v.Record.Held && !v.Expired
			})
			all = done(e, held) && all
		}
		return all
	})
}

func await(limit time.Duration, done func() bool) bool {
	for deadline := time.Now().Add(limit); !done(); time.Sleep(checkInterval) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

// list succeeds only if the replica's cluster has a leader and a majority.
func (c *contest) list(replica int) ([]tenure.View, error) {
	ctx, cancel := context.WithTimeout(context.Background(), CallTimeout)
	defer cancel()
	page, err := c.replicas[replica].Cluster.List(ctx, tenure.Listing{Limit: tenure.MaxListing})
	return page.Views, err
}

// status returns the zero value after an error.
func (c *contest) status(ctx context.Context, replica int) httpapi.Status {
	r := c.replicas[replica]
	connections := seats.NewHTTPClient(node.Config{Network: r.Network})
	defer connections.CloseIdleConnections()
	s, _ := httpapi.ClientAt(connections, r.Addr).Status(ctx)
	return s
}

type record struct {
	httpapi.Lineage
	Permits bool `json:"permits"`
}

// record returns the store's record of the cluster, or the zero value after an error.
func (c *contest) record(ctx context.Context) (r record) {
	stored, _ := clusterrecord.SlotOf(durable.New(c.store())).Read(ctx)
	_ = json.Unmarshal(stored, &r)
	return r
}
