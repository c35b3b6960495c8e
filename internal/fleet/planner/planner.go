// Package planner is the control loop that one elected replica of a fleet runs:
// it lists the tenants, plans their placement and proposes moves.
package planner

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/placement"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// A Config connects a planner to its replica.
type Config struct {
	Store  tenure.Store
	Holder *holder.Holder
	Keys   state.Keys
	Work   *task.Group
	Logger hclog.Logger

	// WithTable calls use with the fleet's table, which does not change meanwhile.
	WithTable func(use func(*state.Table))

	List     func(context.Context) ([]Tenant, error) // nil if the fleet has no tenant list
	Every    time.Duration                           // between two calls of List
	Digest   string                                  // of a fixed list, or ""
	Quiet    time.Duration                           // see fleet.Config
	MoveTime time.Duration                           // after which a proposal is withdrawn
	Placed   func()                                  // called once the first list is placed
}

// New returns a planner that does nothing until Run.
func New(cfg Config) *Planner {
	return &Planner{Config: cfg, fast: make(map[string]int), kept: make(map[string]time.Time), news: make(chan struct{}, 1)}
}

// A Planner is what the replica that plans knows beside the table.
type Planner struct {
	Config
	news  chan struct{} // holds a token if there may be something to plan
	start start

	weights  map[string]int64         // what each tenant counts
	means    map[string]int64         // of its weights in the last lists
	missing  map[string]int64         // the weights of tenants that the last list lacked
	heavy    map[string]int64         // see findHeavy
	nextList time.Time                // when the list is due again
	reading  *reading                 // nil if no call for the list is under way
	unread   time.Time                // since when the list can't be read; zero if it can
	evening  bool                     // the last plan moved tenants for balance
	waits    bool                     // for the members to settle, with tenants to give away
	began    time.Time                // when this replica began to plan
	calm     time.Time                // when no roll-out was last under way
	proposed map[string]proposal      // by tenant
	unserved map[string]*holder.Lease // of the keys that say so, by tenant
	unhad    []string                 // tenants that are listed, and that nobody ever had

	backlog     map[string][]move    // planned moves that are not proposed yet, by target owner
	fast        map[string]int       // recent fast moves, by target owner
	kept        map[string]time.Time // recent moves for balance that the owner has delayed, by tenant
	revision    uint64               // of the table at the last plan
	expires     time.Time            // when the last plan is outdated in any case
	moved       bool                 // a proposal has ended since the last plan
	logged      []placement.Reason   // of the moves that are under way
	quarantined []state.Quarantined  // that were logged
	firstList   time.Time            // when this planner first read the list
	placed      bool                 // every tenant of that list is visible to the other replicas
	summary     []string             // keys that publish the weights
	signs       task.Signs
}

// settled reports whether tenants that are free can be given away: once no member
// comes or goes, or after a while in any case.
func (p *Planner) settled(t *state.Table, now time.Time) bool {
	return t.Settled(now) || now.Sub(p.began) >= longestSettling
}

// Wake reports that the table has changed. It does not block.
func (p *Planner) Wake() {
	select {
	case p.news <- struct{}{}:
	default:
	}
}

const (
	// planEvery is how often the situation is looked at when nothing changes,
	// and planPause for how long changes are collected.
	planEvery = 5 * time.Second
	planPause = 10 * time.Millisecond
	// restPerPlan keeps the planner from spending more than a part of a processor
	// on plans, while many tenants change.
	restPerPlan = 3
	// plansApart is the least time between two plans that no change calls for, as a
	// multiple of the last plan's duration. A plan reads every tenant.
	plansApart       = 20
	plansApartMoving = 400 // while there is a backlog, which each plan interrupts
	// mostMoving is how many tenants are on their way to one replica at once, at first.
	mostMoving = 32
	// sick is how many tenants that others have open a replica can't open before
	// it is given no more.
	sick = 5
	// longestUnrest is how long a fleet whose roll-out never ends goes without
	// balance.
	longestUnrest = 10 * time.Minute
	// longestSettling is how long tenants that nobody serves wait for members that
	// come and go all the time.
	longestSettling = 5 * time.Second
)

// Run queues for the planner key and plans while it holds it, until ctx is cancelled.
func (p *Planner) Run(ctx context.Context) {
	if p.List != nil {
		p.WithTable(func(table *state.Table) { p.start = beginStart(table, time.Now()) })
	}
	for ctx.Err() == nil {
		lease, err := p.Holder.AcquireWait(ctx, p.Keys.Planner(), task.Sign)
		if err != nil {
			task.Sleep(ctx, task.Retry)
			continue
		}
		p.lead(ctx, lease)
		done, cancel := p.Work.Finishing()
		_ = lease.Release(done) // else it expires
		cancel()
	}
}

// lead plans until the lease is over or ctx ends, or until the next in the queue should plan.
func (p *Planner) lead(ctx context.Context, lease *holder.Lease) {
	p.Logger.Debug("this replica is the planner")
	p.calm, p.began = time.Now(), time.Now()
	p.weights, p.means, p.missing, p.nextList, p.proposed = make(map[string]int64), make(map[string]int64), make(map[string]int64), time.Time{}, make(map[string]proposal)
	p.unserved, p.unread = make(map[string]*holder.Lease), time.Time{}
	p.backlog, p.heavy, p.expires, p.firstList, p.placed = nil, nil, time.Time{}, time.Time{}, false
	tick := time.NewTicker(planEvery)
	defer tick.Stop()
	for ctx.Err() == nil && lease.Err() == nil && !p.blind() {
		listed := p.listTenants(ctx)
		p.settleMoves()
		var took time.Duration
		if p.outdated() {
			took = p.plan(ctx)
			p.reportUnserved(ctx)
			p.logQuarantines()
		}
		p.propose(ctx)
		p.publish(ctx)
		var soon <-chan time.Time
		if !listed || p.waits || len(p.backlog) > 0 {
			soon = time.After(task.Retry)
		}
		pause := planPause
		if len(p.backlog) > 0 {
			pause = time.Millisecond
		}
		rested := time.Now().Add(restPerPlan * took)
		select {
		case <-soon:
		case <-p.news:
			task.Sleep(ctx, max(pause, time.Until(rested)))
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	over := p.signs.Take()
	for _, m := range p.proposed {
		over = append(over, m.lease)
	}
	p.Work.ReleaseAll(slices.AppendSeq(over, maps.Values(p.unserved)))
}

// Bounds of what the planner asks for at once when it gives tenants away.
const (
	mostInBatch   = 4096 // keys in a request
	mostAssigning = 8    // requests
)

// assign acquires tenants in the names of those who are to have them, who find that
// out by their watch. What fails is planned anew.
func (p *Planner) assign(ctx context.Context, assigned map[*state.Peer][]string) {
	var all sync.WaitGroup
	places := make(chan struct{}, mostAssigning)
	for to, names := range assigned {
		for batch := range slices.Chunk(names, mostInBatch) {
			places <- struct{}{}
			all.Go(func() {
				defer func() { <-places }()
				ask := tenure.AcquireRequest{Owner: to.Owner, Asks: make([]tenure.Ask, len(batch))}
				id := rand.Text()
				for i, name := range batch {
					ask.Asks[i] = tenure.Ask{Key: p.Keys.Tenant(name), RequestID: id, TTL: p.Work.TTL}
				}
				ctx, cancel := context.WithTimeout(ctx, p.Work.TTL)
				results := p.Store.Acquire(ctx, ask)
				cancel()
				p.WithTable(func(table *state.Table) {
					now := time.Now()
					for i, r := range results {
						if t := table.Tenant(batch[i]); r.Err != nil {
							t.Offer(nil, now)
						} else if t.Candidate != nil {
							t.Offer(t.Candidate, now)
						}
					}
				})
			})
		}
	}
	all.Wait()
}

// outdated reports whether a new plan is due.
func (p *Planner) outdated() bool {
	var revision uint64
	p.WithTable(func(table *state.Table) { revision = table.Revision })
	return revision != p.revision || p.waits || p.moved && len(p.backlog) == 0 || !time.Now().Before(p.expires)
}

// plan assigns the free tenants and replaces the backlog of moves. It returns
// the time that it spent computing.
func (p *Planner) plan(ctx context.Context) time.Duration {
	if ctx.Err() != nil {
		return 0
	}
	var now time.Time
	var s situation
	p.WithTable(func(table *state.Table) {
		now = time.Now()
		p.start.observe(table, now)
		s = p.situation(table, now)
		p.record(table, s, now)
		p.revision, p.moved, p.summary = table.Revision, false, p.summarizeWeights(table)
	})
	steps := placement.Plan(s.Situation)
	took := time.Since(now)
	p.expires = now.Add(max(time.Second, plansApart*took))
	p.Logger.Debug("planned", "tenants", len(s.Tenants), "steps", len(steps), "took", took)

	p.backlog = make(map[string][]move)
	assigned, counts := make(map[*state.Peer][]string), make(map[placement.Reason]int)
	p.WithTable(func(table *state.Table) {
		for _, step := range steps {
			t, to := s.tenants[step.Tenant], s.peers[step.To]
			if step.Why == placement.Unowned {
				t.Offer(to, now)
				assigned[to] = append(assigned[to], t.Name)
			} else if t.Owner == s.peers[s.Tenants[step.Tenant].At] { // otherwise it has moved meanwhile
				p.backlog[to.Owner] = append(p.backlog[to.Owner], move{t.Name, t.Epoch, to.Owner, step.Why})
				counts[step.Why]++
			}
		}
	})
	if len(p.backlog) > 0 {
		p.expires = now.Add(max(planEvery, plansApartMoving*took))
	}
	p.evening = counts[placement.Balance] > 0 || p.evening && s.busy
	for why, count := range counts {
		if !slices.Contains(p.logged, why) {
			p.Logger.Info("planned tenant moves", "number", count, "why", why)
		}
	}
	p.logged = slices.Collect(maps.Keys(counts))
	p.assign(ctx, assigned)
	p.amend(ctx, s.dropped, s.back)
	return took
}
