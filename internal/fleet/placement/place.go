package placement

import (
	"cmp"
	"slices"
)

// place finds a replica for each tenant that needs one, heaviest first. The same
// rule applies at a start, in a drain and after a crash.
func (p *planning) place() {
	why := func(t *Tenant) Reason {
		if t.At < 0 {
			return Unowned
		}
		return p.Replicas[t.At].Vacate
	}
	var homeless []int
	var weight int64
	for i := range p.Tenants {
		if t := &p.Tenants[i]; !t.Moving && why(t) != "" {
			homeless = append(homeless, i)
			weight += t.Weight
		}
	}
	if len(homeless) == 0 || len(p.targets) == 0 {
		return
	}
	slices.SortStableFunc(homeless, func(a, b int) int { return cmp.Compare(p.Tenants[b].Weight, p.Tenants[a].Weight) })
	level := p.level(weight)
	for _, i := range homeless {
		if to := p.choose(&p.Tenants[i], level); to >= 0 {
			p.move(i, to, why(&p.Tenants[i]))
		}
	}
}

// level returns the load up to which the targets fill if the added weight goes to
// the least loaded ones.
func (p *planning) level(added int64) int64 {
	loads := make([]int64, len(p.targets))
	for i, target := range p.targets {
		loads[i] = p.load[target]
	}
	slices.Sort(loads)
	total, n := added, int64(0)
	for _, load := range loads {
		if n > 0 && load > total/n && !p.RoundUp {
			break
		}
		total, n = total+load, n+1
	}
	if p.RoundUp {
		total += n - 1
	}
	return total / n
}

// choose returns the highest-ranking target on which the tenant fits below the
// level, or else the least loaded one, or -1 if all are barred. Because of the
// ranking, replicas whose views differ slightly disagree about few tenants.
//
// In a drain, the newest target ranks highest, because a rollout stops the older ones next.
func (p *planning) choose(t *Tenant, level int64) int {
	best, leastExcess, highest := -1, int64(0), uint64(0)
	drains := t.At >= 0 && p.Replicas[t.At].Vacate == Leaving
	for _, i := range p.targets {
		excess, rank := max(0, p.load[i]+t.Weight-level), Rank(t.Hash, p.Replicas[i].Hash)
		outranks := rank > highest
		if drains && best >= 0 && p.Replicas[i].Joined != p.Replicas[best].Joined {
			outranks = p.Replicas[i].Joined > p.Replicas[best].Joined
		}
		if (best < 0 || excess < leastExcess || excess == leastExcess && outranks) && !slices.Contains(t.Barred, i) {
			best, leastExcess, highest = i, excess, rank
		}
	}
	return best
}
