package seats

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"example.com/tenure/internal/bootstrap"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/outcome"
)

// storeTimeout limits the reading of a store, so that grants resume within a minute of a recovery.
const storeTimeout = 15 * time.Second

var errRival = refuse("another replica is running an init or a recovery: wait for it, and repeat the command if it fails")

// operate runs an init or a recovery. The replica announces that in its status before it
// surveys the others, so of two replicas that reach each other, at most one proceeds.
func (k *Keeper) operate(ctx context.Context, isRival func(httpapi.Status) bool, f func(survey) error) error {
	if err := k.lock(ctx); err != nil {
		return err
	}
	defer k.unlock()
	if k.Err() != nil || k.leavingFor() > 0 {
		return k.Ready()
	}
	k.setOperating(true)
	defer k.setOperating(false)
	found := k.surveyFully(ctx)
	if err := ctx.Err(); err != nil { // the survey is incomplete
		return err
	}
	if slices.ContainsFunc(found.replicas, isRival) {
		return errRival
	}
	if found.blind() && k.Lineage().ClusterID == "" {
		return refuse("a cluster may run at the seeds, which do not resolve: %v", found.lookupErr)
	}
	return f(found)
}

func isOperating(s httpapi.Status) bool { return s.Seats.Operating }

// rivalsRecovery leaves the choice between two recoveries to the store's record, if both use it.
// An init cannot do that, because nothing has shown yet that the replicas share their store.
func (k *Keeper) rivalsRecovery(s httpapi.Status) bool {
	return isOperating(s) && !(k.recorded() && s.Seats.AutoRecover)
}

func (k *Keeper) setOperating(operating bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.operating = operating
}

// Init creates the cluster. It changes nothing if the cluster works, and refuses if there is
// any sign that one has existed.
func (k *Keeper) Init(ctx context.Context) (result httpapi.InitResponse, err error) {
	for {
		began := time.Now()
		result, err = k.tryInit(ctx)
		if err != errRival {
			return result, err
		}
		sleep(ctx, rand.N(3*time.Since(began)+time.Second))
	}
}

func (k *Keeper) tryInit(ctx context.Context) (result httpapi.InitResponse, err error) {
	err = k.operate(ctx, isOperating, func(found survey) (err error) {
		result, err = k.create(ctx, found)
		return err
	})
	return result, err
}

func (k *Keeper) create(ctx context.Context, found survey) (result httpapi.InitResponse, err error) {
	all := append(slices.Clip(found.replicas), k.ownStatus())
	if i := slices.IndexFunc(all, followsLeader); i >= 0 {
		return httpapi.InitResponse{ClusterID: all[i].ClusterID}, nil
	}
	if i := slices.IndexFunc(all, knowsCluster); i >= 0 {
		return result, refuse("replica %s belongs to cluster %s, which has no leader: start a majority of its voters, or run %s", all[i].ID, all[i].Seats.ClusterID, k.recoverCommand(k.cfg.Node.Advertise))
	}
	if len(found.fixed) > 0 {
		return result, refuse("a node with fixed peers runs at %s: restart it with seeds, which keeps its cluster", found.fixed[0].Addr)
	}
	for addr, err := range found.unidentified {
		return result, refuse("the seed %s may have a cluster, but gives no status: %s", addr, outcome.Reason(err))
	}
	epoch, err := k.storedEpoch(ctx)
	if err != nil {
		return result, refuse("cannot check that the store is new: %v", err)
	}
	if epoch > 0 {
		return result, refuse("the store has tenants, so a cluster has existed: %s", k.unknownClusterAdvice())
	}
	correction, err := found.clocks.correction()
	if err != nil {
		return result, err
	}
	base := bootstrap.EpochBase(time.Now().Add(correction))
	created, err := k.node.Load().Init(bootstrap.WithBase(ctx, base))
	k.adopt(k.ownStatus()) // the cluster may exist despite an error
	return httpapi.InitResponse(created), err
}

func followsLeader(s httpapi.Status) bool { return s.Leader != "" }

// hasLeader also counts a spare, whose knowledge can be a few seconds old.
func hasLeader(s httpapi.Status) bool { return followsLeader(s) || s.Seats.Connected }

func (k *Keeper) storedEpoch(ctx context.Context) (uint64, error) {
	if k.cfg.StoredEpoch == nil {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	return k.cfg.StoredEpoch(ctx)
}
