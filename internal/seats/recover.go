package seats

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/backupfile"
	"example.com/tenure/internal/bootstrap"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/outcome"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

// The steps that one replica asks of another.
const (
	stepLead = "lead" // recover from your data, which is the newest
	stepStop = "stop" // set your data aside
)

// stepTimeout limits the wait for another replica's step, which continues regardless.
const stepTimeout = time.Minute

// A recovery outlives its request, whose connection closes with the replica's old node.
type recovery struct {
	requestID string
	done      chan struct{} // closed when result and err are set
	result    httpapi.RecoverResponse
	err       error
}

// Recover replaces a cluster that has lost its majority. A repeated request waits for the
// result of the first. The recovery continues if ctx is cancelled.
func (k *Keeper) Recover(ctx context.Context, req httpapi.RecoverRequest) (httpapi.RecoverResponse, error) {
	if err := checkRequest(req); err != nil {
		return httpapi.RecoverResponse{}, err
	}
	if req.Step == "" && req.EpochAbove > 1 { // the operator knows only the stored epochs
		req.EpochAbove += bootstrap.UnwrittenEpochs
	}
	r, err := k.startRecovery(req)
	if err != nil {
		return httpapi.RecoverResponse{}, err
	}
	select {
	case <-r.done:
		return r.result, r.err
	case <-ctx.Done():
		return httpapi.RecoverResponse{}, &tenure.UnavailableError{MaybeApplied: true, Reason: "the recovery is still running", Err: ctx.Err()}
	}
}

func (k *Keeper) startRecovery(req httpapi.RecoverRequest) (*recovery, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if i := slices.IndexFunc(k.recoveries, func(r *recovery) bool { return r.requestID == req.RequestID }); i >= 0 && req.RequestID != "" {
		return k.recoveries[i], nil
	}
	if k.life.Err() != nil {
		return nil, refuse("the replica is closed")
	}
	const remembered = 16
	r := &recovery{requestID: req.RequestID, done: make(chan struct{})}
	k.recoveries = append(k.recoveries[max(len(k.recoveries)-remembered, 0):], r)
	k.running.Go(func() {
		defer close(r.done)
		if req.Step == stepStop {
			r.err = k.standDown(k.life, req.OldCluster)
		} else {
			r.result, r.err = k.recover(k.life, req, record{})
		}
		if r.err != nil {
			r.err = refuse("%s", outcome.Reason(r.err)) // a caller would repeat an unknown outcome
		}
	})
	return r, nil
}

// recover runs a recovery. challenged is the record that allows an automatic one, and is absent
// for an operator's.
func (k *Keeper) recover(ctx context.Context, req httpapi.RecoverRequest, challenged record) (result httpapi.RecoverResponse, err error) {
	var plan recoveryPlan
	var leader string // the address of the replica that must do the rest
	began := time.Now()
	err = k.operate(ctx, k.rivalsRecovery, func(found survey) (err error) {
		basis, err := k.readRecord(ctx)
		if err != nil {
			return err
		}
		own := k.ownStatus()
		found.replicas = append(slices.Clip(found.replicas), own, basis.asReplica())
		plan, err = planRecovery(req, found)
		if err != nil {
			return err
		}
		if err := k.checkStarted(began); err != nil {
			return err
		}
		newest, survived := plan.survivor()
		if survived && newest.Incarnation != own.Incarnation {
			leader = newest.Addr
			return nil
		}
		basis, err = k.reserve(ctx, basis, challenged)
		if err != nil {
			return err
		}
		defer k.holdRecord(ctx)()
		if !survived && req.EpochAbove == 0 {
			epoch, err := k.storedEpoch(ctx)
			if err != nil && plan.old.HighestEpoch == 0 {
				return fmt.Errorf("pass --epoch-above with the store's highest epoch, or with 1 if this host's clock is right: %w", err)
			}
			if err != nil {
				k.log.Warn("recovering with the epochs that the replicas know, because the store is too large or unavailable", "error", err)
			}
			raise(&plan.old, httpapi.Lineage{HighestEpoch: epoch})
		}
		result, err = k.lead(ctx, plan, own, basis)
		return err
	})
	switch {
	case err != nil || leader == "":
		return result, err
	case req.Step == stepLead:
		return result, fmt.Errorf("the replica at %s has newer data: run %s", leader, k.recoverCommand(leader))
	}
	return k.askStep(ctx, leader, stepLead, plan.old)
}

func (k *Keeper) askStep(ctx context.Context, addr, step string, old httpapi.Lineage) (httpapi.RecoverResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	result, err := httpapi.ClientAt(k.web, addr).Recover(ctx, httpapi.RecoverRequest{
		OldClusterIsGone: true, OldCluster: old.ClusterID, LargestTTLMillis: old.LargestTTLMillis, EpochAbove: old.HighestEpoch, Step: step,
	})
	if err != nil {
		return result, fmt.Errorf("the replica at %s: %s", addr, outcome.Reason(err))
	}
	return result, nil
}

// standDown durably stops this replica's node, so that it forms no majority with returning voters.
func (k *Keeper) standDown(ctx context.Context, cluster string) error {
	if err := k.lock(ctx); err != nil {
		return err
	}
	defer k.unlock()
	switch own := k.ownStatus(); {
	case own.ClusterID == "" || own.ClusterID != cluster:
		return nil
	case hasLeader(own):
		return errors.New("the cluster has a leader again")
	}
	err := k.reopen(ctx, node.ErrSuperseded)
	if err != nil {
		k.fail(err)
	}
	return err
}

func (k *Keeper) stopOthers(ctx context.Context, plan recoveryPlan, own httpapi.Status) error {
	for _, m := range plan.members {
		if m.Incarnation == own.Incarnation {
			continue
		}
		if _, err := k.askStep(ctx, m.Addr, stepStop, plan.old); err != nil {
			return err
		}
	}
	return nil
}

// lead stops the other members, and starts the new cluster on this replica. If it fails before
// that, this replica keeps its data, so the command can be repeated. The caller has the turn.
func (k *Keeper) lead(ctx context.Context, plan recoveryPlan, own httpapi.Status, basis record) (result httpapi.RecoverResponse, err error) {
	if !k.recorded() { // otherwise takeOver stops them, once it has the record
		if err := k.stopOthers(ctx, plan, own); err != nil {
			return result, err
		}
	}
	if hasLeader(k.ownStatus()) {
		return result, errors.New("the cluster has a leader again")
	}
	aside := discarded
	if own.ClusterID != "" {
		aside = k.dir.nextSuperseded()
	}
	_ = k.closeNode() // the backup checks its data
	restored, err := k.restore(ctx, plan)
	if err == nil && k.recorded() {
		err = k.takeOver(ctx, plan, own, basis, restored)
	}
	if err == nil {
		if err := k.dir.replace(aside, recovering); err != nil {
			k.fail(err)
			return result, err
		}
	}
	if openErr := k.openNode(ctx); openErr != nil { // the node may have yielded to a concurrent recovery
		if err := k.openOrReplace(ctx); err != nil {
			k.fail(err)
		}
		return result, errors.Join(err, openErr)
	}
	if err != nil {
		return result, err
	}
	survivor, _ := plan.survivor()
	k.log.Warn("recovered the cluster; it grants nothing until the old leases have expired",
		"cluster", restored.ClusterID, "old_cluster", plan.old.ClusterID, "records", restored.Backup.Keys, "wait", restored.Window)
	return httpapi.RecoverResponse{
		ClusterID: restored.ClusterID, Survivor: survivor.ID, Records: restored.Backup.Keys, EpochBase: restored.EpochBase, WaitMillis: restored.Window.Milliseconds(),
	}, nil
}

// restore prepares the new cluster's data in a subdirectory.
func (k *Keeper) restore(ctx context.Context, plan recoveryPlan) (restored node.Restored, err error) {
	var backup bytes.Buffer
	var info node.BackupInfo
	if _, survived := plan.survivor(); survived {
		info, err = node.BackupStopped(ctx, node.DiskStorage(string(k.dir)), &backup)
	} else {
		err = writeEmptyBackup(ctx, &backup, plan.old)
	}
	if err != nil {
		return restored, err
	}
	base, err := plan.epochBase(time.Now(), max(plan.old.HighestEpoch, info.HighestEpoch), k.cfg.StoredEpoch != nil)
	if err != nil {
		return restored, err
	}
	if err := os.RemoveAll(k.dir.path(recovering)); err != nil {
		return restored, err
	}
	return node.Restore(bootstrap.WithBase(ctx, base), bytes.NewReader(backup.Bytes()), node.RestoreConfig{
		ID: k.ID(), Dir: k.dir.path(recovering), LargestTTL: largestTTL(plan.old), Network: surveyed{},
	})
}

// surveyed turns off a restore's check of the old addresses. The plan has made a more precise
// one, which accepts proxies, and other clusters that have received those addresses.
type surveyed struct{ wire.Network }

func (surveyed) Dial(context.Context, string) (net.Conn, error) { return nil, errNoListener }

// writeEmptyBackup writes a backup of a cluster that has lost all its records.
func writeEmptyBackup(ctx context.Context, w io.Writer, old httpapi.Lineage) error {
	settings := fsm.Settings{ClusterID: old.ClusterID, LargestTTL: largestTTL(old), Version: fsm.NewestVersion()}
	entry, err := fsm.AppendEntry(nil, []fsm.Command{{Kind: fsm.Cluster, Settings: settings}})
	if err != nil {
		return err
	}
	state := fsm.New()
	if _, err := state.Apply(1, entry, nil); err != nil {
		return err
	}
	header, err := json.Marshal(node.BackupInfo{ClusterID: old.ClusterID, Predecessors: old.Predecessors, LargestTTL: settings.LargestTTL})
	if err != nil {
		return err
	}
	snapshot := state.Snapshot()
	defer snapshot.Release()
	return backupfile.Write(ctx, w, header, snapshot)
}
