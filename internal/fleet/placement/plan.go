package placement

import (
	"cmp"
	"slices"
)

// A Situation is all that a plan depends on. Everything in it goes by number:
// replicas by their place in Replicas, tenants by theirs in Tenants.
type Situation struct {
	Replicas []Replica
	Tenants  []Tenant
	// Balance says how far the loads may be apart before tenants are moved for
	// that alone.
	Balance Balancing
}

// A Replica is a replica as a plan sees it.
type Replica struct {
	Target bool   // may be given tenants
	Vacate Reason // why its tenants have to go elsewhere, "" if they may stay
}

// A Tenant is a tenant as a plan sees it. One that moves already is not moved.
type Tenant struct {
	Weight int64 // at least 1
	At     int   // its owner, or where it is on its way to, which counts as done; -1 if it is free
	Moving bool  // on its way
	Stays  bool  // has moved lately: not to be moved for the balance alone
	Tried  bool  // some can't open it, and who has it may only be trying to: no load to balance
	Barred []int
}

// A Balancing says whether a plan evens the loads out.
type Balancing int

const (
	Unbalanced Balancing = iota // not now
	BalanceBig                  // if the gain is worth it
	BalanceAll                  // as far as it goes: an earlier plan has begun it
)

// A Reason says why a tenant is moved.
type Reason string

// Reasons for a move.
const (
	Leaving  Reason = "leaving"  // its replica leaves
	Cordoned Reason = "cordoned" // its replica is cordoned
	Balance  Reason = "balance"  // its replica has more than others
	Unowned  Reason = "unowned"  // no replica that ran lately had it: it is given away, not moved
)

// A Step is one move that a plan proposes.
type Step struct {
	Tenant, To int
	Why        Reason
}

// Plan proposes moves. It is a pure function, and the same situation always
// gives the same plan. It never moves a tenant to a replica that is no target
// or is barred, never one that is on its way, and none twice.
func Plan(s Situation) []Step {
	p := newPlanning(s)
	p.vacate()
	if s.Balance != Unbalanced {
		p.even()
	}
	return p.steps
}

// A planning is a plan in the making.
type planning struct {
	Situation
	load    []int64 // once all is done that is planned
	now     []int64 // the same without the moves that have to wait
	targets []int   // replicas that are, in order
	steps   []Step
}

func newPlanning(s Situation) *planning {
	p := &planning{Situation: s, load: make([]int64, len(s.Replicas))}
	p.Tenants = slices.Clone(s.Tenants) // each step counts as done
	for i, r := range s.Replicas {
		if r.Target {
			p.targets = append(p.targets, i)
		}
	}
	for i := range s.Tenants {
		if t := &s.Tenants[i]; t.At >= 0 {
			p.load[t.At] += t.Weight
		}
	}
	p.now = slices.Clone(p.load)
	return p
}

// move plans a move. One for the balance is no step yet if the tenant stays for
// now; it counts, so that nobody else's tenants are moved in its place, only to be
// moved back later.
func (p *planning) move(tenant, to int, why Reason) {
	t := &p.Tenants[tenant]
	shift(p.load, t.At, to, t.Weight)
	if why == Balance && (t.Stays || p.now[t.At]-p.now[to] <= t.Weight) {
		return
	}
	shift(p.now, t.At, to, t.Weight)
	t.At, t.Moving = to, true
	p.steps = append(p.steps, Step{Tenant: tenant, To: to, Why: why})
}

func shift(load []int64, from, to int, weight int64) {
	if from >= 0 {
		load[from] -= weight
	}
	load[to] += weight
}

// vacate moves the tenants that are free, and those of replicas that leave or are
// cordoned, the heaviest first, each to the target with the least load.
func (p *planning) vacate() {
	why := func(t *Tenant) Reason {
		if t.At < 0 {
			return Unowned
		}
		return p.Replicas[t.At].Vacate
	}
	var homeless []int
	for i := range p.Tenants {
		if t := &p.Tenants[i]; !t.Moving && why(t) != "" {
			homeless = append(homeless, i)
		}
	}
	slices.SortStableFunc(homeless, func(a, b int) int { return cmp.Compare(p.Tenants[b].Weight, p.Tenants[a].Weight) })
	for _, i := range homeless {
		if to := p.emptiest(p.Tenants[i].Barred); to >= 0 {
			p.move(i, to, why(&p.Tenants[i]))
		}
	}
}

// emptiest returns the target with the least load that is not barred, or -1.
func (p *planning) emptiest(barred []int) int {
	best := -1
	for _, i := range p.targets {
		if (best < 0 || p.load[i] < p.load[best]) && !slices.Contains(barred, i) {
			best = i
		}
	}
	return best
}

// worth is the part of the mean load by which the loads have to differ before
// tenants are moved for the balance alone: 2 %.
const worth = 50

// even moves tenants from the fullest target to the emptiest as long as that
// brings the two closer together.
func (p *planning) even() {
	if len(p.targets) < 2 {
		return
	}
	for i := range p.Tenants { // or a broken tenant that goes round would move others
		if t := &p.Tenants[i]; t.Tried && t.At >= 0 {
			p.load[t.At] -= t.Weight
			p.now[t.At] -= t.Weight
		}
	}
	movable := p.movable()
	total := int64(0)
	for _, i := range p.targets {
		total += p.load[i]
	}
	least := total / int64(len(p.targets)) / worth
	for all := slices.Clone(p.targets); p.narrow(movable, least); {
		p.targets = slices.Clone(all) // who was passed over may have something for who is the emptiest now
	}
}

// narrow moves tenants from the fullest target to the emptiest, and reports
// whether it moved any. A replica whose tenants can't go to the emptiest is passed
// over from then on: its load then counts as even.
func (p *planning) narrow(movable []tenantsByWeight, least int64) (moved bool) {
	for len(p.targets) > 1 {
		fullest, emptiest := p.extremes()
		gap := p.load[fullest] - p.load[emptiest]
		if gap <= 1 || p.Balance == BalanceBig && gap <= least {
			return moved
		}
		tenant := movable[fullest].take(gap, least, func(i int) bool { return !slices.Contains(p.Tenants[i].Barred, emptiest) })
		if tenant < 0 {
			p.targets = slices.DeleteFunc(p.targets, func(i int) bool { return i == fullest })
			continue
		}
		p.move(tenant, emptiest, Balance)
		p.Balance, moved = BalanceAll, true
	}
	return moved
}

func (p *planning) extremes() (fullest, emptiest int) {
	fullest, emptiest = p.targets[0], p.targets[0]
	for _, i := range p.targets {
		if p.load[i] > p.load[fullest] {
			fullest = i
		}
		if p.load[i] < p.load[emptiest] {
			emptiest = i
		}
	}
	return fullest, emptiest
}

// tenantsByWeight are those of a replica that can be moved.
type tenantsByWeight struct {
	weights []int64 // ascending
	tenants map[int64][]int
}

func (p *planning) movable() []tenantsByWeight {
	movable := make([]tenantsByWeight, len(p.Replicas))
	for _, stays := range []bool{true, false} { // the last ones are taken first
		for i := range p.Tenants {
			t := &p.Tenants[i]
			if t.Stays != stays || t.At < 0 || t.Moving || t.Tried || !p.Replicas[t.At].Target {
				continue
			}
			s := &movable[t.At]
			if s.tenants == nil {
				s.tenants = make(map[int64][]int)
			}
			if s.tenants[t.Weight] == nil {
				s.weights = append(s.weights, t.Weight)
			}
			s.tenants[t.Weight] = append(s.tenants[t.Weight], i)
		}
	}
	for i := range movable {
		slices.Sort(movable[i].weights)
	}
	return movable
}

// take removes and returns the tenant whose move closes the gap best, or -1 if
// none narrows it: its weight has to be less than the gap. One that weighs more than half of
// it makes the other replica the fuller one, and has to bring more than the least, or the two would
// pass it to and fro as its weight varies.
func (s *tenantsByWeight) take(gap, least int64, fits func(tenant int) bool) int {
	half, _ := slices.BinarySearch(s.weights, gap/2+1)
	for i := half - 1; i >= 0; i-- { // up to half of the gap: the heavier the better
		if t := s.pick(s.weights[i], fits); t >= 0 {
			return t
		}
	}
	for i := half; i < len(s.weights) && s.weights[i] < gap-least; i++ {
		if t := s.pick(s.weights[i], fits); t >= 0 {
			return t
		}
	}
	return -1
}

func (s *tenantsByWeight) pick(weight int64, fits func(tenant int) bool) int {
	list := s.tenants[weight]
	for i := len(list) - 1; i >= 0; i-- {
		if t := list[i]; fits(t) {
			s.tenants[weight] = slices.Delete(list, i, i+1)
			return t
		}
	}
	return -1
}
