package plan

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
)

// Options narrow down what is drawn. Zero values leave it to the seed.
type Options struct {
	Arena    string        // default virtual
	Safety   time.Duration // default 60 s
	Kinds    []string      // of faults; default: the seed draws which of the arena's exist
	Workload []string      // default: the seed draws which exist besides the contended
	Timed    bool          // keep all clocks within the margin
	Service  *Service      // that a fleet's replicas are of; nil for any other arena
}

// A Service is what a plan for the arena [Fleet] is drawn for.
type Service struct {
	Replicas       int
	Keys           []string
	TTL, Available time.Duration
	Can            []string // kinds of faults that its replicas can take, of which the seed draws some
	Owners         bool     // its answers tell the owner and the epoch
	Lists          bool     // it can be read
	Worker         bool     // it gets no requests
	Aimed          bool     // start with aimed scenarios, which take part of Options.Safety
	Relays         []string // see [Plan.Relays]

	// These add scenarios, even if they do not fit into Options.Safety. Rollout needs [Rollout] in Can.
	Rollout, Upgrade, Scale, PowerLoss, Command bool

	// Jobs says that a worker prints the start and the end of each job. LateGrants then adds [LateGrant].
	Jobs, LateGrants bool
}

// Draw makes the plan of a seed. The same seed and options give the same plan
// in the same version of this program; a plan that was written down stays what
// it is.
func Draw(seed uint64, o Options) *Plan {
	d := &drawing{rng: rand.New(rand.NewPCG(seed, 0x74656e757265)), service: o.Service}
	p := &Plan{Version: Version, Seed: seed, Arena: o.Arena}
	if p.Arena == "" {
		p.Arena = Virtual
	}
	if o.Service != nil {
		p.Arena = Fleet
	}
	p.Safety = Duration(o.Safety)
	if p.Safety == 0 {
		p.Safety = Duration(time.Minute)
	}
	d.plan = p
	defer p.raiseVersion()
	if o.Service != nil {
		d.fleet()
		return p
	}
	d.restarts = len(o.Kinds) == 0 && len(o.Workload) == 0 && seed%restartsEvery == 0
	d.cluster()
	if len(o.Workload) == 0 && anyForwards(o.Kinds) {
		o.Workload = []string{Tenants}
	}
	d.workload(o.Workload)
	if d.restarts {
		d.onlyRestarts()
		d.coverage(true)
		return p
	}
	d.swarm(o.Kinds, KindsOf(p.Arena))
	if len(o.Kinds) == 0 && len(o.Workload) == 0 && p.Arena == Virtual && seed%conditionsEvery == conditionsEvery-1 {
		p.Kinds = append(p.Kinds, SlowDisks, SlowLinks)
	}
	if slices.ContainsFunc(p.Kinds, isCondition) {
		d.underConditions()
		return p
	}
	if d.onlyUnreachable(len(o.Kinds) > 0) {
		return p
	}
	d.beyond = !o.Timed && d.one(3)
	d.faults()
	slices.SortStableFunc(p.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	d.coverage(len(o.Kinds) > 0)
	if len(o.Kinds) == 0 && d.one(2) {
		d.bootstrap()
	}
	return p
}

// A drawing is a plan while it is drawn.
type drawing struct {
	rng        *rand.Rand
	plan       *Plan
	service    *Service
	restarts   bool                     // nothing else strikes nodes
	bootstraps bool                     // what strikes while the cluster is bootstrapped
	beyond     bool                     // clocks may leave the margin
	busy       map[string]time.Duration // until when a kind strikes a target
	calm       time.Duration            // until when no fault may take the majority of the nodes again
}

func (d *drawing) one(in int) bool { return d.rng.IntN(in) == 0 }

func (d *drawing) of(low, high int) int { return low + d.rng.IntN(high-low+1) }

// between draws whole milliseconds, short ones more often than long ones.
func (d *drawing) between(low, high time.Duration) time.Duration {
	if high <= low {
		return low
	}
	ratio := float64(high) / float64(max(low, time.Millisecond))
	return (time.Duration(float64(max(low, time.Millisecond)) * math.Pow(ratio, d.rng.Float64()))).Truncate(time.Millisecond)
}

func (d *drawing) cluster() {
	p := d.plan
	p.Nodes = []int{3, 3, 3, 5}[d.rng.IntN(4)]
	p.Replicas, p.Keys = d.of(2, 4), d.of(1, 4)
	if p.Arena == Virtual && d.one(3) {
		p.Embedded = d.of(1, min(p.Nodes, p.Replicas))
	}
	p.TTL = Duration([]time.Duration{time.Second, 2 * time.Second, 5 * time.Second}[d.rng.IntN(3)])
	if d.restarts {
		p.TTL = Duration(10 * time.Second) // several restarts fit into it
	}
	p.Margin = p.TTL / Duration([]int{20, 10, 5}[d.rng.IntN(3)])
	p.Election = Duration(d.between(150*time.Millisecond, 500*time.Millisecond))
	p.Snapshot = uint64(d.of(20, 400))
	p.Available = p.TTL*2 + p.Election*20 + Duration(3*time.Second)
	p.Liveness = p.Available + Duration(time.Second)
}

// fleet draws a plan for somebody's replicas: what it strikes has to come soon,
// and to last for long enough that owners change.
func (d *drawing) fleet() {
	p, s := d.plan, d.service
	p.Replicas, p.Keys, p.Names = s.Replicas, len(s.Keys), s.Keys
	p.TTL, p.Available = Duration(s.TTL), Duration(s.Available)
	p.PowerLoss = s.PowerLoss
	if p.Relays = s.Relays; len(p.Relays) > 0 {
		p.Version = aimedVersion
	}
	if s.Aimed {
		d.aim()
	}
	d.swarm(nil, slices.DeleteFunc(slices.Clone(s.Can), func(kind string) bool { return IsDeployment(kind) || kind == Command || kind == ServerRestart }))
	// A schedule ends at the first fault that does not fit, so it can be empty.
	for try := 0; try < 100 && len(p.Kinds) > 0 && len(p.Faults) == 0; try++ {
		d.faults()
	}
	p.Coverage = map[string]int{check.AcknowledgedData: p.Keys}
	if s.Lists {
		p.Coverage[check.ListedKeys] = p.Keys
	}
	lapses := 0 // faults that keep an owner away for long enough
	for _, f := range p.Faults {
		if f.Targets[0] == Owner && f.For > 2*p.TTL {
			lapses++
		}
	}
	if s.Owners && lapses >= 3 && p.Replicas > 1 {
		p.Coverage[check.Successions] = 1
	}
	if s.Aimed {
		p.requireTakeovers()
	}
	if s.Worker {
		delete(p.Coverage, check.AcknowledgedData)
		delete(p.Coverage, check.AcknowledgedPercent)
	}
}

// bootstrap draws what strikes the nodes while they bootstrap
// their cluster: at its steps, which take some milliseconds each, or for longer.
func (d *drawing) bootstrap() {
	with := *d
	p := *d.plan
	with.plan, with.bootstraps, with.busy, with.calm = &p, true, make(map[string]time.Duration), 0
	p.Faults = nil
	kinds := named(func(k kind) bool { return k.bootstrap && slices.Contains(k.arenas, p.Arena) })
	attempt := max(2*time.Duration(p.Election), time.Second) + 2*time.Duration(p.Election) // when the first one begins, if nothing struck before
	at, last := d.between(time.Millisecond, time.Second), 5*time.Second
	switch {
	case d.one(3): // several try at once, since they hear late of each other
		with.take(Fault{Kind: Slow, At: Duration(time.Millisecond), For: Duration(9 * time.Second), Targets: links(d.nodes(), d.nodes()),
			Delay: Duration(200 * time.Millisecond), Jitter: Duration(500 * time.Millisecond)})
		at = attempt + d.between(time.Millisecond, 2*time.Second)
		last = at + 1
	case d.one(2):
		at = attempt + d.between(time.Millisecond, 100*time.Millisecond)
	}
	for ; at < last; at += d.between(time.Millisecond, 2*time.Second) {
		k, _ := kindOf(kinds[d.rng.IntN(len(kinds))])
		f := Fault{Kind: k.name, At: Duration(at), For: Duration(d.between(k.shortest, 4*time.Second))}
		k.draw(&with, &f)
		if !slices.ContainsFunc(f.Targets, func(target string) bool { return strings.Contains(target, Leader) }) { // there is none
			with.try(k, f)
		}
	}
	// A node that nobody has heard of for 5 s loses its place to its twin, as it should.
	if p.Twins() {
		p.Faults = slices.DeleteFunc(p.Faults, func(f Fault) bool { return f.Kind == Partition })
	}
	d.plan.Bootstrap = p.Faults
}

// swarm draws which kinds of faults exist, unless they are given.
func (d *drawing) swarm(given, can []string) {
	d.plan.Kinds = given
	for len(d.plan.Kinds) == 0 && len(can) > 0 {
		for _, name := range can {
			if k, _ := kindOf(name); !k.optIn && (!k.forwards || d.plan.hasTenants()) && d.one(2) && (!k.rare || d.one(5)) {
				d.plan.Kinds = append(d.plan.Kinds, name)
			}
		}
	}
}

// faults draws the schedule: one fault after the other, which may overlap.
func (d *drawing) faults() {
	d.busy = make(map[string]time.Duration)
	p := d.plan
	pause := d.between(1200*time.Millisecond, 3*time.Second)
	if d.service != nil {
		pause = min(pause, time.Duration(p.TTL))
	}
	at := time.Duration(p.TTL)
	if len(p.Aimed) > 0 {
		at = 0 // the keys have owners already
	}
	for {
		at += d.between(pause/3, pause*3)
		k := d.kind()
		f := Fault{Kind: k.name, At: Duration(at)}
		if !k.instant {
			shortest := k.shortest
			if d.service != nil && d.one(2) { // leases that would have been renewed end
				shortest = max(shortest, time.Duration(p.TTL)*5/4)
			}
			f.For = Duration(d.between(shortest, max(shortest, 3*time.Duration(p.TTL))))
		}
		if f.Ends() > time.Duration(p.Safety) {
			return
		}
		if k.name == Kill && d.one(3) {
			d.inTurn(k, at)
			continue
		}
		k.draw(d, &f)
		d.try(k, f)
	}
}

// try adds a fault to the schedule, unless it doesn't go with those that are
// there.
func (d *drawing) try(k kind, f Fault) {
	if len(f.Targets) > 0 && d.free(&f) && d.apart(k, &f) && d.bearable(k, &f) && d.timely(&f) {
		d.take(f)
	}
}

// kind draws a kind of fault: of those of a fleet at least every other one
// strikes replicas, since it is those that make owners change.
func (d *drawing) kind() kind {
	names := d.plan.Kinds
	if d.service != nil && d.one(2) {
		ofLinks := func(name string) bool { k, _ := kindOf(name); return k.links }
		if others := slices.DeleteFunc(slices.Clone(names), ofLinks); len(others) > 0 {
			names = others
		}
	}
	k, _ := kindOf(names[d.rng.IntN(len(names))])
	return k
}

// free reports whether nothing of the kind strikes a target yet.
func (d *drawing) free(f *Fault) bool {
	for _, target := range f.Targets {
		if time.Duration(f.At) < d.busy[f.Kind+d.plan.HostOf(target)] {
			return false
		}
	}
	return true
}

// apart reports whether a fault leaves those alone that have to be, and is left
// alone if it has to be. While a cluster is bootstrapped nothing is.
func (d *drawing) apart(k kind, f *Fault) bool {
	strikes := d.plan.disturbs
	return d.bootstraps || !slices.ContainsFunc(d.plan.Faults, func(other Fault) bool {
		o, _ := kindOf(other.Kind)
		return (k.alone && strikes(o, &other) || o.alone && strikes(k, f)) && stretch{time.Duration(f.At), f.Ends()}.crosses(&other)
	})
}

func (d *drawing) take(f Fault) {
	for _, target := range f.Targets {
		d.busy[f.Kind+d.plan.HostOf(target)] = f.Ends()
	}
	d.plan.Faults = append(d.plan.Faults, f)
}

// timely reports whether a fault leaves all clocks within the margin, where
// they have to stay there.
func (d *drawing) timely(f *Fault) bool {
	if d.beyond || f.Kind != Clock && f.Kind != ClockJump && f.Kind != Suspend {
		return true
	}
	with := *d.plan
	with.Faults = append(slices.Clone(with.Faults), *f)
	return with.Timed()
}

// bearable reports whether a fault, with those that it overlaps, leaves a
// majority of the nodes at work, or comes a while after the last that did not:
// a cluster that never works shows nothing.
func (d *drawing) bearable(k kind, f *Fault) bool {
	if !d.plan.downs(k, f) {
		return true
	}
	down, until := make(map[string]bool), f.Ends()
	add := func(f *Fault) {
		for _, target := range f.Targets {
			down[d.plan.HostOf(target)] = true
		}
		until = max(until, f.Ends())
	}
	add(f)
	for i := range d.plan.Faults {
		other := &d.plan.Faults[i]
		if k, _ := kindOf(other.Kind); d.plan.downs(k, other) && other.Ends() > time.Duration(f.At) {
			add(other)
		}
	}
	if len(down) <= (len(d.voters())-1)/2 {
		return true
	}
	if time.Duration(f.At) < d.calm {
		return false
	}
	d.calm = until + 2*time.Duration(d.plan.TTL)
	return true
}

// downs reports whether a fault keeps nodes from working, be it by way of
// replicas that embed them, as those of a fleet may.
func (p *Plan) downs(k kind, f *Fault) bool {
	return k.downs || p.Arena == Fleet && k.replicas || k.replicas && !k.nodes && slices.ContainsFunc(f.Targets, p.hasNode)
}

func (d *drawing) nodes() []string { return numbered("n", d.plan.Nodes) }

func (d *drawing) replicas() []string { return numbered("r", d.plan.Replicas) }

// voters are the hosts of which a majority has to be up: the nodes, or a fleet's
// replicas.
func (d *drawing) voters() []string {
	if d.service != nil {
		return d.replicas()
	}
	return d.nodes()
}

// first is another name of the host that a cluster can least do without.
func (d *drawing) first() string {
	if d.service != nil {
		return Owner
	}
	return Leader
}

// some draws one to most of the names.
func (d *drawing) some(names []string, most int) []string {
	d.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	out := names[:d.of(1, min(most, len(names)))]
	slices.Sort(out)
	return out
}

// What a fault of each kind strikes, and how hard.

func (d *drawing) partition(f *Fault) { f.Targets = d.grudge() }

func (d *drawing) slow(f *Fault) {
	f.Targets = d.grudge()
	f.Delay = Duration(d.between(5*time.Millisecond, time.Duration(d.plan.TTL)))
	f.Jitter = Duration(d.between(time.Millisecond, time.Duration(f.Delay)))
}

// throttle draws from what delays a snapshot to what delays every message. Of a
// fleet nobody knows how much its replicas have to say: retries of all kinds
// would pile up over the narrowest links, which might as well be cut.
func (d *drawing) throttle(f *Fault) {
	least := 4 << 10
	if d.service != nil {
		least = 32 << 10
	}
	f.Targets, f.Bytes = d.grudge(), least<<d.rng.IntN(7)
}

// majority draws the leader, or one node to a majority of them.
func (d *drawing) majority(f *Fault) {
	f.Targets = d.some(d.nodes(), 1+d.plan.Nodes/2)
	if d.one(3) {
		f.Targets = []string{Leader}
	}
}

// quorum draws so many nodes that the others can't go on, or all.
func (d *drawing) quorum(f *Fault) {
	f.Targets = d.nodes()
	if d.one(2) {
		d.rng.Shuffle(len(f.Targets), func(i, j int) { f.Targets[i], f.Targets[j] = f.Targets[j], f.Targets[i] })
		f.Targets = slices.Sorted(slices.Values(f.Targets[:d.plan.Nodes/2+1]))
	}
}

// minority draws nodes without which the others go on.
func (d *drawing) minority(f *Fault) { f.Targets = d.some(d.nodes(), max(1, (d.plan.Nodes-1)/2)) }

func (d *drawing) diskSlow(f *Fault) {
	d.majority(f)
	f.Delay = Duration(d.between(time.Millisecond, time.Second))
}

func (d *drawing) leader(f *Fault) { f.Targets = []string{Leader} }

func (d *drawing) node(f *Fault) { f.Targets = d.some(d.nodes(), 1) }

func (d *drawing) leaderOrNode(f *Fault) {
	if d.one(3) {
		d.node(f)
	} else {
		d.leader(f)
	}
}

// replica draws any one. Of a fleet's it is every other time the owner, and now
// and then all at once.
func (d *drawing) replica(f *Fault) {
	switch {
	case d.service != nil && d.one(2):
		f.Targets = []string{Owner}
	case d.service != nil && d.one(5):
		f.Targets = d.replicas()
	default:
		f.Targets = d.some(d.replicas(), 1)
	}
}

// The workloads.
const (
	Contended = "contended" // replicas contend for the plan's keys and write to their durable copies through the gate
	Batches   = "batches"   // each replica holds many keys, which are renewed in batches, and tries for some of the others'
	TTLs      = "ttls"      // renewals and repeated acquires ask for another TTL every time
	OnDemand  = "on-demand" // like Tenants, but tenants wake on request, sleep when idle and are deleted; it goes with no other
	Alarms    = "alarms"    // like OnDemand, with more tenants that only their alarms wake; it goes with no other
	Ledger    = "ledger"    // Contended on a key of its own; the first release ran it on the ledger example's files
	OneOff    = "one-off"   // replicas lock keys whose records go with their tenures; it goes with no other
	Tenants   = "tenants"   // replicas serve tenants by package fleet, join, drain and fail to open some; it goes with no other
)

// Workloads are the names of all workloads.
func Workloads() []string {
	return []string{Contended, Batches, TTLs, OneOff, Tenants, Ledger, OnDemand, Alarms}
}

// The number of keys of each workload but Contended, whose number the plan
// says.
const (
	fewestBatch  = 100
	mostBatch    = 300
	changingKeys = 2
	oneOffKeys   = 12
	tenants      = 8
)

// FleetName is the name of the fleet that serves tenants, and TenantPrefix is how
// the keys of those start.
const (
	FleetName    = "fleet"
	TenantPrefix = FleetName + "/t/"
)

// KeyName returns the name of the i-th key that is contended for, from 0.
func KeyName(i int) string { return "k" + strconv.Itoa(i+1) }

// KeysOf returns the keys of one of the plan's workloads.
func (p *Plan) KeysOf(workload string) []string {
	switch workload {
	case Batches:
		// About three hundred renewals a second, whatever the TTL.
		return numbered("b", min(max(fewestBatch, int(p.TTL/Duration(10*time.Millisecond))), mostBatch))
	case TTLs:
		return numbered("t", changingKeys)
	case Ledger:
		return numbered("l", 1)
	case OneOff:
		return numbered("o", oneOffKeys)
	case Tenants, OnDemand, Alarms:
		return numbered(TenantPrefix+"t", tenants)
	}
	return numbered("k", p.Keys)
}

// Tells returns what a run of the plan writes down in an arena of the product.
func (p *Plan) Tells() []string {
	return slices.DeleteFunc([]string{
		history.TellsOps, history.TellsEpochs, history.TellsGates, history.TellsData, history.TellsLog, history.TellsWatch, history.TellsSums,
		history.TellsLeaks, history.TellsTenants, history.TellsDemand, history.TellsAlarms,
	}, func(what string) bool {
		switch what {
		case history.TellsData:
			return !p.writes()
		case history.TellsGates:
			return !p.writes() && !p.Works(Batches) && !p.Works(OneOff)
		case history.TellsTenants:
			return !p.hasTenants()
		case history.TellsDemand:
			return !p.onDemand()
		case history.TellsAlarms:
			return !p.Works(Alarms)
		case history.TellsLog, history.TellsWatch:
			return !p.Logged()
		}
		return false
	})
}

// AnyKey draws a key with draw, which returns a number below that which it is
// given. A workload with few keys has them drawn as often as one with many.
func (p *Plan) AnyKey(draw func(n int) int) string {
	keys := p.KeysOf(p.Workload[draw(len(p.Workload))])
	return keys[draw(len(keys))]
}

// Logged reports whether the history has the committed log, and what nodes tell of
// it. That of a fleet, and of one-off keys, has tenures which end by themselves, and
// one that is restored begins anew.
func (p *Plan) Logged() bool { return !p.hasTenants() && !p.Works(OneOff) && !p.Restores() }

// Works reports whether the plan has a workload.
func (p *Plan) Works(workload string) bool { return slices.Contains(p.Workload, workload) }

func numbered(prefix string, n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = prefix + strconv.Itoa(i+1)
	}
	return names
}

// workload draws which workloads exist. Contended does, unless others are
// given: most faults are of no use without writes.
func (d *drawing) workload(given []string) {
	d.plan.Workload = given
	if len(given) > 0 {
		if p := d.plan; p.hasTenants() {
			// The dead planner's key expires, another one plans, lists, and waits until
			// the members are the same; and then a fleet is to stay at rest.
			p.Available += 4*p.TTL + Duration(10*time.Second)
			p.Liveness = p.Available + 10*p.TTL
			if p.Works(Alarms) {
				p.Liveness += p.Safety // a backoff can last as long as the faults did
			}
		}
		return
	}
	d.plan.Workload = []string{Contended}
	for _, name := range []string{Batches, TTLs} {
		if d.one(3) {
			d.plan.Workload = append(d.plan.Workload, name)
		}
	}
}
