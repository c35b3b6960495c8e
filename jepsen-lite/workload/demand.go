package workload

import (
	"context"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

const (
	// A guest is a tenant without data that gets one request. The history has no
	// operations for guests, but the cluster must end without a record of them.
	guestPrefix = "guest-"
	// unrelatedKey is forgotten repeatedly, which raises a moving forgotten floor
	// above the epochs of sleeping tenants.
	unrelatedKey = "unrelated"
	// idlePeriod exceeds the second after which a full replica may evict a tenant.
	idlePeriod = 1500 * time.Millisecond
)

func (p *Process) serveOnDemand() {
	p.serveTenants()
	p.work.Go(p.forgetUnrelatedKey)
}

func (p *Process) onDemand() bool {
	return p.cfg.Plan.Works(plan.OnDemand) || p.cfg.Plan.Works(plan.Alarms)
}

// idle reports whether all clients leave a tenant alone now, so that it can sleep.
func (p *Process) idle(name string) bool {
	return p.onDemand() && p.sharedChance(name+" is idle", 3, idlePeriod)
}

func (p *Process) forgetUnrelatedKey() {
	for rng := p.rng(unrelatedKey); p.sleep(between(rng, time.Millisecond, time.Second)); {
		ctx, cancel := context.WithTimeout(p.ctx, p.ttl())
		if lease, err := p.holder.Acquire(ctx, unrelatedKey); err == nil {
			_ = lease.ReleaseForgotten(ctx) // the history has the outcome
		}
		cancel()
	}
}

func (s *servant) configureDemand(cfg *fleet.Config[*tenant]) {
	cfg.Tenants = fleet.OnDemand(fleet.Demand{
		Idle:    []time.Duration{10 * time.Millisecond, 300 * time.Millisecond, 2 * idlePeriod}[s.chance.IntN(3)],
		MaxOpen: 4 + s.chance.IntN(3), // any two replicas have room for all tenants, guests aside
	})
	cfg.Erase = s.erase
	cfg.Open = func(ctx context.Context, name string, lease *holder.Lease) (*tenant, error) {
		if strings.HasPrefix(name, guestPrefix) {
			return nil, nil
		}
		return s.open(ctx, name, lease)
	}
	closeTenant := cfg.Close
	cfg.Close = func(t *tenant) error {
		if t == nil {
			return nil
		}
		return closeTenant(t)
	}
}

// driveDemand deletes tenants and wakes guests during the fault phase. The caller
// cancels ctx and then calls wait.
func (s *servant) driveDemand(ctx context.Context, f *fleet.Fleet[*tenant]) (wait func()) {
	var client sync.WaitGroup
	rng := s.clientRand()
	client.Go(func() {
		for s.sleep(between(rng, time.Millisecond, 600*time.Millisecond)) && ctx.Err() == nil && !s.calm() {
			s.deleteOrWake(ctx, f, rng)
		}
	})
	if s.cfg.Plan.Works(plan.Alarms) {
		client.Go(func() { s.scheduleAlarms(ctx, f) })
	}
	return func() {
		client.Wait()
		if s.ctx.Err() != nil && s.pass() {
			s.countGuestRecords()
		}
	}
}

func (s *servant) deleteOrWake(ctx context.Context, f *fleet.Fleet[*tenant], rng *rand.Rand) {
	ctx, cancel := context.WithTimeout(ctx, s.ttl())
	defer cancel()
	if name := s.anyTenant(rng); rng.IntN(3) > 0 {
		s.delete(name, func() bool { return f.Delete(ctx, name) == nil })
		return
	}
	// Any outcome is fine under faults.
	_ = f.Do(ctx, guestPrefix+strconv.FormatUint(rng.Uint64(), 36), func(context.Context, *tenant) error { return nil })
}

// countGuestRecords records as a leak what the cluster still has of guests.
func (s *servant) countGuestRecords() {
	if s.cfg.Journal.Now() < s.cfg.Calm+time.Duration(s.cfg.Plan.Available) || s.cfg.Plan.Available == 0 {
		return // too early for every guest to be asleep
	}
	ctx, cancel := context.WithTimeout(context.Background(), s.ttl())
	defer cancel()
	page, err := s.store.List(ctx, tenure.Listing{Prefix: plan.TenantPrefix + guestPrefix})
	if err != nil {
		s.note("", err)
		return
	}
	e := history.Event{Kind: history.Leak, F: "records of sleeping tenants", N: len(page.Views)}
	if e.N > 0 {
		e.Msg = page.Views[0].Record.Key
	}
	s.record(e)
}

// delete records a client's attempt to delete a tenant.
func (s *servant) delete(name string, attempt func() (ok bool)) {
	op := operation{s.Process, s.cfg.Journal.NextID()}
	s.record(history.Event{Kind: history.Invoke, F: history.Delete, ID: op.id, Key: plan.TenantPrefix + name})
	outcome := history.Info
	if attempt() {
		outcome = history.OK
	}
	op.end(history.Event{Kind: outcome})
}

// erase is the fleet's Config.Erase.
func (s *servant) erase(_ context.Context, _ string, lease *holder.Lease) error {
	op := s.begin(history.Event{F: history.Erase}, lease)
	if err := (copies{s.Process, s.rng("erase")}).erase(lease); err != nil {
		op.unknown(err)
		return err
	}
	op.end(history.Event{Kind: history.OK})
	return nil
}
