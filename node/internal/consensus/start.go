package consensus

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/lifetime"
	"example.com/tenure/node/internal/logging"
	"example.com/tenure/node/internal/pace"
	"example.com/tenure/node/internal/port"
	"example.com/tenure/node/internal/storage"
)

// raftConfig returns the settings of hashicorp/raft, which node/internal/consensus/README.md explains.
func (rf *Raft) raftConfig() *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = rf.self.Get().ServerID()
	c.HeartbeatTimeout = rf.cfg.ElectionTimeout
	c.ElectionTimeout = rf.cfg.ElectionTimeout
	c.LeaderLeaseTimeout = rf.cfg.ElectionTimeout
	c.CommitTimeout = min(50*time.Millisecond, rf.cfg.ElectionTimeout/10)
	c.MaxAppendEntries = 32 // an entry is a whole batch, of up to 128 KiB
	c.ShutdownOnRemove = false
	c.SnapshotInterval = snapshotInterval
	c.SnapshotThreshold = rf.cfg.SnapshotThreshold
	// Only one entry is in flight, so the trailing entries always include all uncommitted ones.
	c.TrailingLogs = max(minTrailingLogs, rf.cfg.SnapshotThreshold/2)
	c.NoLegacyTelemetry = true
	c.Logger = logging.ForRaft(rf.life.Context(), rf.log.Named("raft"), rf.cfg.Seats)
	return c
}

const (
	snapshotInterval = time.Second // Raft checks at this interval whether a snapshot is due.
	minTrailingLogs  = 64
)

// A Directory locates the members for the transport, and decides which of them may open a stream.
// The methods are described at [port.TransportConfig], as Find, Cleared, CheckPeer and OtherCluster.
type Directory interface {
	Find(server raft.ServerID) (id, incarnation string, addrs []string)
	Cleared() <-chan struct{}
	CheckStream(peer wire.Hello) error
	Succeeded(peer wire.Hello)
}

// Start starts Raft on the port, once, and reports whether this call did so. The identity on
// the disk must hold the cluster id.
func (rf *Raft) Start(ctx context.Context, p *port.Port, directory Directory) (first bool, err error) {
	release := rf.self.Hold()
	defer release()
	if rf.instance.Load() != nil || !rf.life.Running() {
		return false, rf.life.Err()
	}
	rf.transport = rf.openTransport(p, directory)
	stores := rf.guard.ForRaft()
	config := rf.raftConfig()
	var r *raft.Raft
	var failed error
	started := storage.Go(func() {
		if failed = rf.writeConfiguration(config, stores); failed == nil {
			r, failed = rf.newRaft(config, stores)
		}
	})
	select {
	case err := <-started:
		if err = errors.Join(err, failed, rf.life.Err()); err != nil {
			go shutLate(rf.transport, nil, &r)
			return false, fmt.Errorf("starting Raft: %w", err)
		}
	case <-rf.life.Context().Done():
		go shutLate(rf.transport, started, &r)
		return false, fmt.Errorf("starting Raft: %w", rf.life.Err())
	case <-ctx.Done():
		go shutLate(rf.transport, started, &r)
		return false, fmt.Errorf("starting Raft: %w", ctx.Err())
	}
	rf.instance.Store(r)
	close(rf.started)
	context.AfterFunc(rf.life.Context(), func() { rf.wakeAfterFailure(r) })
	rf.life.Go(func() { rf.follow(rf.life.Context(), r, directory.Cleared()) })
	rf.life.Go(func() { rf.watchLeader(r) })
	rf.life.Go(func() { rf.boundLog(r) })
	rf.life.Go(func() { rf.pacer.adaptTimeouts(r) })
	return true, nil
}

// cachedEntries is the number of recent entries that stay in memory, because Raft is about to
// replicate and apply them. Each has up to 128 KiB.
const cachedEntries = 32

// newRaft starts Raft with a log cache. Without it, Raft would read each new entry from the
// disk once per follower, and again to apply it.
func (rf *Raft) newRaft(config *raft.Config, stores storage.Stores) (*raft.Raft, error) {
	cache, err := raft.NewLogCache(cachedEntries, stores.Log)
	if err != nil {
		return nil, err
	}
	log := reportingLog{cache, rf.transport}
	return raft.NewRaft(config, replica{machine: rf.machine, log: rf.log}, log, stores.Stable, stores.Snapshots, rf.transport)
}

// A reportingLog reports new entries to the transport.
type reportingLog struct {
	*raft.LogCache
	transport *port.Transport
}

func (l reportingLog) StoreLogs(entries []*raft.Log) error {
	if len(entries) > 0 {
		l.transport.Appended(entries[len(entries)-1].Index)
	}
	return l.LogCache.StoreLogs(entries)
}

// shutLate cleans up after a failed or abandoned start of Raft. Closing the storage ends a
// start that is still in progress.
func shutLate(t *port.Transport, started <-chan error, r **raft.Raft) {
	if started != nil {
		<-started
	}
	if *r != nil {
		(*r).Shutdown()
	}
	_ = t.Close()
}

// writeConfiguration writes Raft's first configuration if this node is one of the cluster's initial
// members, unless an earlier start has written it.
func (rf *Raft) writeConfiguration(config *raft.Config, stores storage.Stores) error {
	promise := rf.self.Get().Promise
	if !promise.Stands {
		return nil
	}
	var first raft.Configuration // All initial members write the same configuration.
	for _, f := range promise.Cluster.Members {
		first.Servers = append(first.Servers, raft.Server{Suffrage: raft.Voter, ID: identity.ServerID(f.ID, f.Incarnation), Address: raft.ServerAddress(f.Addr)})
	}
	has, err := raft.HasExistingState(stores.Log, stores.Stable, stores.Snapshots)
	if err != nil {
		return err
	}
	if !has {
		return raft.BootstrapCluster(config, stores.Log, stores.Stable, stores.Snapshots, rf.transport, first)
	}
	return completeBootstrap(stores, first)
}

// completeBootstrap writes the first log entry if it is missing. BootstrapCluster writes the first
// term before that entry, so a crash can leave only the term. The repair is safe, because such a
// node has neither sent a request nor voted.
func completeBootstrap(stores storage.Stores, first raft.Configuration) error {
	last, err := stores.Log.LastIndex()
	if err != nil || last > 0 {
		return err
	}
	snapshots, err := stores.Snapshots.List()
	if err != nil || len(snapshots) > 0 {
		return err
	}
	return stores.Log.StoreLog(&raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(first)})
}

// openTransport starts Raft's side of the port.
func (rf *Raft) openTransport(p *port.Port, directory Directory) *port.Transport {
	base := rf.guard.LogBase()
	return p.NewTransport(port.TransportConfig{
		Timeout:        pace.CallTimeout(rf.cfg.ElectionTimeout),
		TimeoutFor:     rf.pacer.requestTimeout,
		Excuses:        rf.pacer.excuses,
		ExcuseInterval: rf.cfg.ElectionTimeout / 4,
		QuietFor:       rf.cfg.ElectionTimeout / 4,
		RepeatEvery:    rf.repeatEvery(),
		Terms:          rf.guard,
		Find:           directory.Find,
		Cleared:        directory.Cleared(),
		CheckPeer:      directory.CheckStream,
		Withhold:       rf.withholds,
		AnyVoter:       rf.anyVoter,
		Needs: func(server raft.ServerID, term uint64) bool {
			r := rf.instance.Load()
			return r != nil && r.State() == raft.Leader && r.CurrentTerm() == term && rf.isMember(server)
		},
		Silenced:     rf.guard.Stalled,
		CheckEntries: rf.guard.CheckReceived,
		Stored:       rf.guard.AwaitStored,
		Applied: func() (index uint64, known bool) {
			if r := rf.instance.Load(); r != nil {
				return r.AppliedIndex(), true
			}
			return 0, false
		},
		Heard:            rf.heard,
		Responded:        rf.peers.Followed,
		Replicating:      rf.peers.Replicating,
		Resigned:         rf.hasResigned,
		Yields:           rf.yields,
		Left:             rf.failover.peerLeft,
		Refused:          rf.failover.refusedVote,
		OtherCluster:     directory.Succeeded,
		LogBase:          port.Position{Index: base.Index, Term: base.Term},
		SnapshotOutdated: rf.renewSnapshot,
		Logger:           logging.ForRaft(rf.life.Context(), rf.log.Named("transport"), rf.cfg.Seats),
	})
}

// These constants limit the steps of a shutdown.
const (
	drainTime = 300 * time.Millisecond
	raftTime  = 300 * time.Millisecond // raftTime applies once to the transport, and once to Raft.
)

// Shutdown lets the pending proposals end, and stops Raft. The caller must close the port, and
// then call wait.
func (rf *Raft) Shutdown() (wait func()) {
	lifetime.Within(drainTime, rf.proposals.Wait)
	r := rf.instance.Load()
	if r == nil {
		return func() {}
	}
	stopped := r.Shutdown()
	lifetime.Within(raftTime, func() { _ = rf.transport.Close() }) // This aborts Raft's outgoing requests.
	return func() {
		if !lifetime.Within(raftTime, func() { _ = stopped.Error() }) {
			rf.log.Warn("Raft did not stop in time")
		}
	}
}

// wakeAfterFailure runs when the node has stopped. Raft's main loop notices a failed disk only when
// it stores an entry, so this function submits one. Raft then fails all pending futures of entries.
func (rf *Raft) wakeAfterFailure(r *raft.Raft) {
	if err := rf.life.Err(); err != nil && !errors.Is(err, lifetime.ErrClosed) {
		r.Barrier(enqueueTimeout)
	}
}

// repeatEvery returns how often an idle leader repeats its commit index.
func (rf *Raft) repeatEvery() time.Duration { return min(rf.cfg.ElectionTimeout/4, lifetime.Grid/2) }
