package seats

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/tenure/internal/clusterrecord"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

const (
	recordReadTimeout = 5 * time.Second
	recordSwapTimeout = 2 * recordReadTimeout // a swap reads first
	// recoveryTimeout is how long a recovery can keep the other replicas from starting theirs.
	recoveryTimeout = 2 * time.Minute
)

// errRecord marks a failure of the store.
var errRecord = errors.New("cannot use the store's record of the cluster")

// recorded reports whether the store's record decides which cluster is the fleet's.
func (k *Keeper) recorded() bool { return k.cfg.Record != nil }

// CheckRecord fails while the store records another cluster than the replica's, whose leases must
// then not be used on that store. Call it once the cluster has confirmed the store's identity.
func (k *Keeper) CheckRecord(ctx context.Context) error {
	k.bound.Store(true)
	r, err := k.readRecord(ctx)
	if r.disputes(k.cfg.Name, k.Lineage().ClusterID) {
		return errDisputed(r)
	}
	return err
}

func errDisputed(r record) error {
	return fmt.Errorf("the store records another cluster, %s: this replica follows that one if it responds within 30 s or has higher epochs, and otherwise records its own", r.ClusterID)
}

// readRecord returns the store's record, and follows it if it has superseded the replica's
// cluster. Without automatic recovery, the record is absent.
func (k *Keeper) readRecord(ctx context.Context) (r record, err error) {
	if !k.recorded() {
		return r, nil
	}
	ctx, cancel := context.WithTimeout(ctx, recordReadTimeout)
	defer cancel()
	r.stored, err = k.cfg.Record.Read(ctx)
	if err == nil && r.stored != nil {
		err = r.decode()
	}
	if err != nil {
		return record{}, fmt.Errorf("%w: read: %w", errRecord, err)
	}
	k.noteRecorded(r.ClusterID)
	own := k.Lineage().ClusterID
	if r.Fleet == k.cfg.Name && r.ClusterID != k.cfg.Node.AbandonedRestore && slices.Contains(r.Predecessors, own) {
		k.switchTo(r.Lineage, own)
	}
	return r, nil
}

func (k *Keeper) noteRecorded(cluster string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.known.recorded != cluster {
		k.known.recorded = cluster
		k.known.recordedSince = time.Now()
	}
}

// checkStarted fails if a survey may have missed the recorded cluster. The replica that recovers
// a cluster opens its node only after its claim.
func (k *Keeper) checkStarted(surveyBegan time.Time) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.known.recorded == "" || surveyBegan.Sub(k.known.recordedSince) >= roundTime {
		return nil
	}
	return refuse("the store records cluster %s, which may still be starting, so nothing was changed: wait, because automatic recovery replaces it if it does not respond", k.known.recorded)
}

// glanceAtRecord keeps a superseded node from starting, but a slow store does not keep the others waiting.
func (k *Keeper) glanceAtRecord(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, _ = k.readRecord(ctx) // the custodian reads it again, and reports a failure
}

func (r *record) decode() error {
	err := json.Unmarshal(r.stored, r)
	if r.Format > recordFormat {
		return fmt.Errorf("it has format %d, and this release reads format %d", r.Format, recordFormat)
	}
	return err
}

// switchTo makes the recorded cluster the known one, unless the replica has left the old one
// meanwhile. The client then switches, and the node sets its data aside.
func (k *Keeper) switchTo(r httpapi.Lineage, old string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.known.ClusterID != old {
		return
	}
	others := slices.DeleteFunc(slices.Clone(r.Predecessors), func(id string) bool { return id == old })
	k.known.Lineage = r
	k.known.Predecessors = append([]string{old}, others[:min(len(others), wire.MaxPredecessors-1)]...)
	k.log.Info("following the cluster that the store records", "cluster", r.ClusterID, "old_cluster", old)
}

var errOtherStore = errors.New("the replica belongs to a cluster that this store does not record")

// hasOtherStore reports whether a replica's cluster shares its past with this one's, although
// their records disagree. Another environment that runs on a dump of the store looks like that.
// So does a successor on the same store, until this replica reads the record again. A restored
// cluster does not, because its record still names this replica's.
func (k *Keeper) hasOtherStore(s httpapi.Status) bool {
	if !k.recorded() || s.Seats == nil || !s.Seats.AutoRecover {
		return false
	}
	own := k.Lineage()
	past := append([]string{own.ClusterID}, own.Predecessors...)
	related := slices.ContainsFunc(s.Seats.Predecessors, func(id string) bool { return slices.Contains(past, id) })
	return related && !slices.Contains(past, s.Seats.ClusterID) && s.Seats.Recorded != own.ClusterID
}

func (k *Keeper) swapRecord(ctx context.Context, old, next record) error {
	ctx, cancel := context.WithTimeout(ctx, recordSwapTimeout)
	defer cancel()
	next.Nonce = rand.Text()
	text, err := json.Marshal(next)
	if err == nil {
		err = k.cfg.Record.Swap(ctx, old.stored, text)
	}
	if errors.Is(err, clusterrecord.ErrChanged) {
		return err
	}
	if err != nil {
		return fmt.Errorf("%w: write: %w", errRecord, err)
	}
	k.noteRecorded(next.ClusterID)
	return nil
}

// claim makes the record name a new cluster, which must not start unless that succeeds. The record
// must still name the cluster that basis names, with at least as many rounds of a challenge.
func (k *Keeper) claim(ctx context.Context, basis record, cluster httpapi.Lineage) error {
	for {
		current, err := k.readRecord(ctx)
		switch {
		case err != nil:
			return err
		case !current.absent() && current.Fleet != k.cfg.Name:
			return errOtherFleet(current)
		case current.ClusterID != basis.ClusterID:
			return fmt.Errorf("the store records cluster %q, so nothing was changed", current.ClusterID)
		case current.Challenge < basis.Challenge:
			return errors.New("a voter of the cluster has responded through the store, so nothing was changed")
		}
		err = k.swapRecord(ctx, current, current.naming(k.cfg.Name, cluster))
		if !errors.Is(err, clusterrecord.ErrChanged) {
			return err
		}
	}
}

// reserve returns the basis for a recovery's claim. An automatic recovery first adds a round to the
// challenge, which only one replica can do.
func (k *Keeper) reserve(ctx context.Context, current, challenged record) (record, error) {
	if challenged.absent() {
		current.Challenge = 0 // an operator needs none
		return current, nil
	}
	next := challenged.challenged()
	return next, k.swapRecord(ctx, challenged, next)
}

// holdRecord rewrites the record until release is called, so that no round passes. The other
// replicas would otherwise take this one for lost while its node is closed.
func (k *Keeper) holdRecord(ctx context.Context) (release func()) {
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	var holding sync.WaitGroup
	holding.Go(func() {
		for sleep(ctx, roundTime/3); ctx.Err() == nil; sleep(ctx, roundTime/3) {
			if r, _ := k.readRecord(ctx); r.Fleet == k.cfg.Name {
				_ = k.swapRecord(ctx, r, r) // the claim reports a failure of the store
			}
		}
	})
	return func() {
		cancel()
		holding.Wait()
	}
}

// takeOver claims the record for a restored cluster, and then stops the old cluster's members.
// The claim is final, so the recovery continues without those that do not respond.
func (k *Keeper) takeOver(ctx context.Context, plan recoveryPlan, own httpapi.Status, basis record, restored node.Restored) error {
	cluster := plan.old
	cluster.ClusterID = restored.ClusterID
	cluster.Predecessors = append([]string{plan.old.ClusterID}, plan.old.Predecessors...)
	raise(&cluster, httpapi.Lineage{LargestTTLMillis: restored.Window.Milliseconds(), HighestEpoch: restored.EpochBase})
	if err := k.claim(ctx, basis, cluster); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, memberReads)
	defer cancel()
	if err := k.stopOthers(ctx, plan, own); err != nil {
		k.log.Warn("an old voter has not stopped yet; it stops when it reads the store", "error", err)
	}
	return nil
}

func errOtherFleet(r record) error {
	return fmt.Errorf("wrong store: it records a cluster of the fleet %q; give each fleet its own directory, schema or prefix", r.Fleet)
}

// An arbiter is the keeper as its node sees it with automatic recovery.
type arbiter struct{ *Keeper }

var _ httpapi.Arbiter = arbiter{}

func (a arbiter) ClaimFirst(ctx context.Context, cluster httpapi.Lineage) error {
	if err := a.claim(ctx, record{}, cluster); err != nil {
		return refuse("%v", err)
	}
	return nil
}
