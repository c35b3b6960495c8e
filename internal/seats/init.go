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
func (r *recoverer) operate(ctx context.Context, ask func(context.Context) survey, isRival func(httpapi.Status) bool, f func(survey) error) error {
	if err := r.local.lock(ctx); err != nil {
		return err
	}
	defer r.local.unlock()
	if err := r.life.checkRunning(); err != nil {
		return err
	}
	r.view.SetOperating(true)
	defer r.view.SetOperating(false)
	defer r.life.rhythm.stir()
	found := ask(ctx)
	if err := ctx.Err(); err != nil { // the survey is incomplete
		return err
	}
	if slices.ContainsFunc(found.replicas, isRival) {
		return errRival
	}
	if found.blind() && r.view.Lineage().ClusterID == "" {
		return refuse("a cluster may run at the seeds, which do not resolve: %v", found.lookupErr)
	}
	return f(found)
}

func isOperating(s httpapi.Status) bool { return s.Seats.Operating }

// rivalsRecovery leaves the choice between two recoveries to the store's record, if both use it.
// An init cannot do that, because nothing has shown yet that the replicas share their store.
func (r *recoverer) rivalsRecovery(s httpapi.Status) bool {
	return isOperating(s) && !(r.cfg.recorded() && s.Seats.AutoRecover)
}

// initialize creates the cluster. It changes nothing if the cluster works, and refuses if there is
// any sign that one has existed.
func (r *recoverer) initialize(ctx context.Context) (result httpapi.InitResponse, err error) {
	for {
		began := time.Now()
		result, err = r.tryInit(ctx)
		if err != errRival {
			return result, err
		}
		sleep(ctx, rand.N(3*time.Since(began)+time.Second))
	}
}

func (r *recoverer) tryInit(ctx context.Context) (result httpapi.InitResponse, err error) {
	err = r.operate(ctx, r.peers.surveyFully, isOperating, func(found survey) (err error) {
		result, err = r.create(ctx, found)
		return err
	})
	return result, err
}

func (r *recoverer) create(ctx context.Context, found survey) (result httpapi.InitResponse, err error) {
	if clusters := found.clusters(r.local.status(), r.cfg.Node.AbandonedRestore); len(clusters) > 1 {
		return result, refuse("found %s, so nothing was changed: %s; a replica that once ran without seeds needs an empty directory to join another cluster",
			describeClusters(clusters), separateEnvironments)
	}
	all := append(slices.Clip(found.replicas), r.local.status())
	if i := slices.IndexFunc(all, followsLeader); i >= 0 {
		return httpapi.InitResponse{ClusterID: all[i].ClusterID}, nil
	}
	if i := slices.IndexFunc(all, knowsCluster); i >= 0 {
		return result, refuse("replica %s belongs to cluster %s, which has no leader: start a majority of its voters, or run %s", all[i].ID, all[i].Seats.ClusterID, r.cfg.recoverCommand(r.cfg.Node.Advertise))
	}
	if len(found.fixed) > 0 {
		return result, refuse("a node with fixed peers runs at %s: restart it with seeds, which keeps its cluster", found.fixed[0].Addr)
	}
	for addr, err := range found.unidentified {
		return result, refuse("the seed %s may have a cluster, but gives no status: %s", addr, outcome.Reason(err))
	}
	epoch, err := r.storedEpoch(ctx)
	if err != nil {
		return result, refuse("cannot check that the store is new: %v", err)
	}
	if epoch > 0 {
		return result, refuse("the store has tenants, so a cluster has existed: %s", r.cfg.unknownClusterAdvice())
	}
	correction, err := found.clocks.correction()
	if err != nil {
		return result, err
	}
	base := bootstrap.EpochBase(time.Now().Add(correction))
	created, err := r.local.node().Init(bootstrap.WithBase(ctx, base))
	r.local.adopt(r.local.status()) // the cluster may exist despite an error
	return httpapi.InitResponse(created), err
}

func (r *recoverer) storedEpoch(ctx context.Context) (uint64, error) {
	if r.cfg.StoredEpoch == nil {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	return r.cfg.StoredEpoch(ctx)
}
