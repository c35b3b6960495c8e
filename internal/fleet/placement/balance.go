package placement

import "slices"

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
	fullest, emptiest := p.extremes()
	if p.load[fullest]-p.load[emptiest] <= 1 {
		return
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
		fits := func(i int) bool { return !slices.Contains(p.Tenants[i].Barred, emptiest) }
		tenant := movable[fullest].take(gap, least, func(i int) bool { return !p.Tenants[i].Busy && fits(i) })
		if tenant < 0 {
			tenant = movable[fullest].take(gap, least, fits)
		}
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
			if t.Stays != stays || t.At < 0 || t.Moving || t.Tried || t.Kept || !p.Replicas[t.At].Target {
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
