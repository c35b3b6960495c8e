package fleet

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/planner"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/stats"
	"example.com/tenure/internal/fleet/task"
	"example.com/tenure/internal/logqueue"
)

// A Fleet is this process's part in a fleet: a replica that serves the tenants
// which it owns. All methods can be called concurrently.
type Fleet[T any] struct {
	cfg    Config[T]
	keys   state.Keys
	holder *holder.Holder
	me     string // the owner of all that this replica holds

	life         context.Context // ends at Close
	end          context.CancelCauseFunc
	leaving      context.Context // cancelled when the replica begins to leave
	startLeaving context.CancelFunc
	drained      context.Context // cancelled when Drain returns, or at Close
	markDrained  context.CancelFunc
	peers        peers
	metrics      stats.Fleet
	reannounce   chan struct{} // holds a token if attrs have changed
	work         *task.Group
	planner      *planner.Planner
	openers      *task.Pool // for tenants that arrive in bulk
	closers      *task.Pool
	tenantLog    *task.SummaryLog
	arriving     atomic.Int32  // tenants that were handed over and are not open yet
	woken        chan struct{} // holds a token if there may be tenants to take
	opening      chan struct{} // as many places as tenants may be opened at once

	mu          sync.Mutex
	table       *state.Table
	attrs       url.Values // extra parameters of the member key
	leftAt      time.Time  // when the replica began to leave
	joined      bool       // the mode was checked, so the replica may take tenants
	demand      *demand    // nil unless the tenants are OnDemand
	waiting     map[string]waiters
	bars        map[string]int       // that this replica holds, by tenant
	expiring    map[string]time.Time // when leases that could not be released are free, by tenant
	opens       int                  // successful calls of Open so far
	crashWatch  crashWatch
	watching    tenure.Watch  // that the table is kept by; nil while it is made anew
	ready       chan struct{} // closed once the table is there
	openTenants map[string]*tenancy[T]
	taking      map[string]*taking
	warming     map[string]bool          // tenants whose Warm has not returned, whatever became of their taking
	granted     []tenure.Tenure          // that were acquired for this replica, to be adopted
	failures    map[string]int           // to open a tenant, in a row
	changes     map[string]chan struct{} // closed when something about a tenant changes
}

// ErrClosed is the cause of what a closed fleet returns.
var ErrClosed = errors.New("the fleet is closed")

// Join makes this process a replica of a fleet. It returns once the others can
// see it, and tenants come from then on; Close ends it. While the lease cluster
// does not answer it waits until ctx ends.
func Join[T any](ctx context.Context, cfg Config[T]) (*Fleet[T], error) {
	cfg, err := cfg.validate()
	if err != nil {
		return nil, err
	}
	f := &Fleet[T]{
		cfg: cfg, keys: state.Keys(cfg.Name), woken: make(chan struct{}, 1), opening: make(chan struct{}, mostOpening),
		table: state.NewTable(cfg.Name), ready: make(chan struct{}), openTenants: make(map[string]*tenancy[T]), taking: make(map[string]*taking), warming: make(map[string]bool),
		attrs: url.Values{state.AttrProtocol: {state.Protocol}}, reannounce: make(chan struct{}, 1),
		waiting: make(map[string]waiters), bars: make(map[string]int),
		expiring:   make(map[string]time.Time),
		crashWatch: crashWatch{suspect: make(chan struct{}, 1)},
		failures:   make(map[string]int), changes: make(map[string]chan struct{}),
	}
	if f.demand, err = newDemand(cfg.Tenants.demand); err != nil {
		return nil, err
	}
	if f.demand != nil {
		f.attrs.Set(state.AttrDemand, strconv.Itoa(f.demand.MaxOpen))
	}
	if cfg.Open != nil {
		f.holder, err = holder.New(holder.Config{
			Store: cfg.Cluster, Replica: cfg.Replica, TTL: cfg.TTL, Margin: cfg.Margin, Clock: cfg.Clock, Logger: cfg.Logger.Named("holder"),
		})
		if err != nil {
			return nil, err
		}
		f.me = f.holder.Owner()
	}
	f.life, f.end = context.WithCancelCause(context.Background())
	f.leaving, f.startLeaving = context.WithCancel(f.life)
	f.drained, f.markDrained = context.WithCancel(f.life)
	f.initPeers()
	f.work = &task.Group{Life: f.life, TTL: cfg.TTL, Patience: cfg.Patience}
	f.openers = &task.Pool{Group: f.work, Size: 4 * mostOpening, Stall: cfg.Patience, Shared: &f.mu}
	f.closers = &task.Pool{Group: f.work, Size: maxClosing, Stall: cfg.Patience / 50, Shared: &f.mu}
	f.tenantLog = &task.SummaryLog{Group: f.work, Logger: cfg.Logger}
	f.planner = planner.New(planner.Config{
		Store: cfg.Cluster, Holder: f.holder, Table: f.table, Mu: &f.mu, Work: f.work, Logger: cfg.Logger,
		List: cfg.Tenants.source(), Every: cfg.Tenants.every, Quiet: cfg.Quiet, MoveTime: cfg.moveTime(),
		Placed: func() { f.setAttr(state.AttrPlaced, "1") },
	})
	announced := make(chan error, 1)
	f.work.Go(f.follow)
	f.work.Go(f.prune)
	if f.holder == nil {
		f.work.Go(func() { f.awaitTable(announced) })
	} else {
		f.work.Go(func() { f.announce(announced) })
	}
	select {
	case err = <-announced:
	case <-ctx.Done():
		err = fmt.Errorf("no response from the lease cluster: %w", ctx.Err())
	}
	if err == nil && f.holder != nil {
		err = f.startServing(ctx)
	}
	if err != nil {
		closeErr := f.Close()
		if ctx.Err() != nil && len(announced) > 0 {
			if cause := <-announced; cause != nil {
				err = fmt.Errorf("%w; last attempt: %v", err, cause) // not wrapped: Close cancelled it
			}
		}
		return nil, errors.Join(fmt.Errorf("join fleet %s as replica %q: %w", cfg.Name, cfg.Replica, err), closeErr)
	}
	f.checkAddr()
	return f, nil
}

// startServing lets an announced replica take tenants.
func (f *Fleet[T]) startServing(ctx context.Context) error {
	if err := f.checkMode(ctx); err != nil {
		return err
	}
	f.work.Go(f.takeOrphans)
	f.work.Go(f.checkLeases)
	f.work.Go(f.watchReach)
	f.work.Go(func() { f.planner.Run(f.leaving) })
	if f.demand != nil {
		f.work.Go(f.publishCapacity)
		f.work.Go(f.watchMode)
		f.beginOpening() // for the replica's whole life, so that a wake costs one commit
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.joined = true
	f.reconcileAll()
	return nil
}

// Close ends this replica's part: requests under way are cancelled, tenants that
// are still here are closed and released, and nothing of the fleet runs any more
// when it returns. It takes a few times the Patience at most. Drain it before to
// hand the tenants over without a gap.
func (f *Fleet[T]) Close() error {
	f.leave()
	f.mu.Lock()
	f.end(ErrClosed) // with the lock held: nobody who sees that it has not ended starts more work
	for _, p := range f.openTenants {
		p.cancel(ErrClosed)
		f.giveUp(p, nil)
	}
	f.mu.Unlock()
	done := make(chan struct{})
	go func() {
		f.work.Wait()
		close(done)
	}()
	late := time.NewTimer(3 * f.cfg.Patience)
	defer late.Stop()
	var err error
	select {
	case <-done:
	case <-late.C:
		err = fmt.Errorf("close replica %s: a tenant is not closed, because a request or a callback (Open, Close, Erase, Exists or the tenant list) does not return", f.me)
	}
	f.peers.close()
	if t, ok := f.cfg.Transport.(interface{ CloseIdleConnections() }); ok {
		t.CloseIdleConnections()
	}
	if f.holder != nil {
		ctx, cancel := f.work.Finishing()
		defer cancel()
		err = errors.Join(err, f.holder.Close(ctx))
	}
	f.cfg.Logger.(*logqueue.Logger).Flush(time.Second) // the process may end now
	return err
}

// An Owner is who serves a tenant.
type Owner struct {
	Replica string
	Addr    string
	Here    bool
	// Age is how old the answer may be, as [tenure.Ownership] has it; negative while
	// more is known to have changed, or this process has not caught up.
	Age time.Duration
}

// Owner says who serves a tenant, as far as this replica knows, without asking
// anyone; false if nobody does.
func (f *Fleet[T]) Owner(tenant string) (Owner, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	t := f.table.Lookup(tenant)
	if t == nil || !t.Served() {
		return Owner{}, false
	}
	o := Owner{Replica: t.Owner.Replica, Addr: t.Owner.Addr, Here: t.Owner.Owner == f.me && f.openTenants[tenant] != nil, Age: -1}
	if f.watching != nil {
		o.Age = f.watching.Age()
	}
	return o, true
}
