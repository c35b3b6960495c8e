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
	Table  *state.Table
	Mu     sync.Locker // guards Table
	Work   *task.Group
	Logger hclog.Logger

	List     func(context.Context) ([]Tenant, error) // nil if the fleet has no tenant list
	Every    time.Duration                           // between two calls of List
	Quiet    time.Duration                           // see fleet.Config
	MoveTime time.Duration                           // after which a proposal is withdrawn
}

// New returns a planner that does nothing until Run.
func New(cfg Config) *Planner {
	return &Planner{Config: cfg, keys: cfg.Table.Keys, news: make(chan struct{}, 1)}
}

// A Planner is what the replica that plans knows beside the table.
type Planner struct {
	Config
	keys state.Keys
	news chan struct{} // holds a token if there may be something to plan

	weights  map[string]int64         // what each tenant counts
	means    map[string]int64         // of its weights in the last lists
	missing  map[string]int64         // the weights of tenants that the last list lacked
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
}

// A proposal is a move that the planner has proposed and that is not over.
type proposal struct {
	lease *holder.Lease // of the key that says so
	epoch uint64        // of the tenure that it ends
	to    string        // an owner: a peer is one table's, and there is a new table whenever the watch falls behind
	since time.Time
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
	// mostMoving is how many tenants are on their way to one replica at once.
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
	for ctx.Err() == nil {
		lease, err := p.Holder.AcquireWait(ctx, p.keys.Planner(), task.Sign)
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
	p.Logger.Debug("this replica plans")
	p.calm, p.began = time.Now(), time.Now()
	p.weights, p.means, p.missing, p.nextList, p.proposed = make(map[string]int64), make(map[string]int64), make(map[string]int64), time.Time{}, make(map[string]proposal)
	p.unserved, p.unread = make(map[string]*holder.Lease), time.Time{}
	tick := time.NewTicker(planEvery)
	defer tick.Stop()
	for ctx.Err() == nil && lease.Err() == nil && !p.blind() {
		listed := p.listTenants(ctx)
		p.settleMoves()
		took := p.propose(ctx)
		p.reportUnserved(ctx)
		var soon <-chan time.Time
		if !listed || p.waits {
			soon = time.After(task.Retry)
		}
		rested := time.Now().Add(restPerPlan * took)
		select {
		case <-soon:
		case <-p.news:
			task.Sleep(ctx, max(planPause, time.Until(rested)))
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	var over []*holder.Lease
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
					ask.Asks[i] = tenure.Ask{Key: p.keys.Tenant(name), RequestID: id, TTL: p.Work.TTL}
				}
				ctx, cancel := context.WithTimeout(ctx, p.Work.TTL)
				results := p.Store.Acquire(ctx, ask)
				cancel()
				p.Mu.Lock()
				defer p.Mu.Unlock()
				now := time.Now()
				for i, r := range results {
					if t := p.Table.Tenant(batch[i]); r.Err != nil {
						t.Offer(nil, now)
					} else if t.Candidate != nil {
						t.Offer(t.Candidate, now)
					}
				}
			})
		}
	}
	all.Wait()
}

// settleMoves ends the proposals that have come true, and those that won't.
func (p *Planner) settleMoves() {
	var over []*holder.Lease
	p.Mu.Lock()
	for name, m := range p.proposed {
		t, to := p.Table.Tenant(name), p.Table.Peer(m.to)
		if t.Epoch != m.epoch || t.Abandoned() || !p.Table.Takes(to) || to.Full || t.Retired || slices.Contains(t.Barred, to) || m.lease.Err() != nil || time.Since(m.since) > p.MoveTime {
			delete(p.proposed, name)
			over = append(over, m.lease)
		}
	}
	p.Mu.Unlock()
	p.Work.ReleaseAll(over)
}

// propose makes a plan and proposes as much of it as may be under way. It returns how long
// the plan took, without what had to be waited for.
func (p *Planner) propose(ctx context.Context) (took time.Duration) {
	p.Mu.Lock()
	if ctx.Err() != nil { // the next planner moves its tenants: what this one began would be moved again
		p.Mu.Unlock()
		return 0
	}
	now := time.Now()
	s := p.situation(now)
	p.record(s, now)
	peers, tenants := s.peers, s.tenants
	p.Mu.Unlock()
	steps := placement.Plan(s.Situation)
	took = time.Since(now)
	p.Logger.Debug("planned", "tenants", len(s.Tenants), "steps", len(steps), "took", took)
	p.evening = slices.ContainsFunc(steps, func(s placement.Step) bool { return s.Why == placement.Balance })

	moving := make(map[string]int)
	for _, m := range p.proposed {
		moving[m.to]++
	}
	var keys []string
	var chosen []placement.Step
	var epochs []uint64 // of the tenures that they end
	assigned := make(map[*state.Peer][]string)
	p.Mu.Lock()
	for _, s := range steps {
		to := peers[s.To]
		if s.Why == placement.Unowned {
			t := tenants[s.Tenant]
			t.Offer(to, now)
			assigned[to] = append(assigned[to], t.Name)
		} else if moving[to.Owner] < mostMoving {
			moving[to.Owner]++
			chosen, epochs = append(chosen, s), append(epochs, tenants[s.Tenant].Epoch)
			keys = append(keys, p.keys.Plan(to.Owner, tenants[s.Tenant].Name, s.Why))
		}
	}
	p.Mu.Unlock()
	p.assign(ctx, assigned)
	if len(keys) == 0 {
		return took
	}
	ctx, cancel := context.WithTimeout(ctx, p.Work.TTL)
	defer cancel()
	numbers := make(map[placement.Reason]int)
	var over []*holder.Lease
	for i, r := range p.Holder.AcquireMany(ctx, keys, task.Sign) {
		if r.Err != nil {
			p.Logger.Debug("a move could not be proposed", "key", r.Key, "error", r.Err)
			continue
		}
		name := tenants[chosen[i].Tenant].Name
		if before, moves := p.proposed[name]; moves { // to a replica that has stopped running since
			over = append(over, before.lease)
		}
		p.proposed[name] = proposal{lease: r.Lease, epoch: epochs[i], to: peers[chosen[i].To].Owner, since: time.Now()}
		numbers[chosen[i].Why]++
	}
	p.Work.ReleaseAll(over)
	for why, number := range numbers {
		p.Logger.Info("tenants are to move", "number", number, "why", why)
	}
	return took
}
