package placement

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// loads returns what each replica has, in weight and in number.
func (s Situation) loads() (weights []int64, numbers []int) {
	weights, numbers = make([]int64, len(s.Replicas)), make([]int, len(s.Replicas))
	for _, t := range s.Tenants {
		if t.At >= 0 {
			weights[t.At] += t.Weight
			numbers[t.At]++
		}
	}
	return weights, numbers
}

// done returns the situation after the steps: what has moved stays for a while.
func (s Situation) done(steps []Step) Situation {
	s.Tenants = slices.Clone(s.Tenants)
	for _, m := range steps {
		s.Tenants[m.Tenant].At, s.Tenants[m.Tenant].Stays = m.To, true
	}
	return s
}

// spread is how much more the fullest target has than the emptiest.
func (s Situation) spread() int64 {
	weights, _ := s.loads()
	var of []int64
	for i, r := range s.Replicas {
		if r.Target {
			of = append(of, weights[i])
		}
	}
	if len(of) == 0 {
		return 0
	}
	return slices.Max(of) - slices.Min(of)
}

// unevenness is the sum of the squares of what each target has.
func (s Situation) unevenness() (sum int64) {
	weights, _ := s.loads()
	for i, r := range s.Replicas {
		if r.Target {
			sum += weights[i] * weights[i]
		}
	}
	return sum
}

func drawSituation(t *rapid.T) Situation {
	s := Situation{Balance: rapid.SampledFrom([]Balancing{Unbalanced, BalanceBig, BalanceAll}).Draw(t, "balance")}
	seats := rapid.SampledFrom([]Replica{{Target: true}, {Target: true}, {Target: true}, {Vacate: Leaving}, {Vacate: Cordoned}, {}})
	s.Replicas = rapid.SliceOfN(seats, 1, 12).Draw(t, "replicas")
	heaviest := rapid.SampledFrom([]int64{1, 1, 3, 100}).Draw(t, "heaviest")
	for range rapid.IntRange(0, 300).Draw(t, "tenants") {
		c := Tenant{
			Weight: rapid.Int64Range(1, heaviest).Draw(t, "weight"), At: rapid.IntRange(-1, len(s.Replicas)-1).Draw(t, "at"),
			Moving: rapid.IntRange(0, 9).Draw(t, "moving") == 0, Stays: rapid.IntRange(0, 9).Draw(t, "stays") == 0,
		}
		if rapid.IntRange(0, 9).Draw(t, "barred") == 0 {
			c.Barred = []int{rapid.IntRange(0, len(s.Replicas)-1).Draw(t, "by")}
		}
		s.Tenants = append(s.Tenants, c)
	}
	return s
}

// Goal: whatever the situation, a plan moves no tenant to one who leaves, is
// cordoned or can't open it, none that moves already, none twice; it vacates
// whom it can, gives away what is free, and each plan after it brings the loads
// closer together or moves nothing.
func TestPlanRules(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawSituation(t)
		before := slices.Clone(s.Tenants)
		steps := Plan(s)
		if !slices.EqualFunc(before, s.Tenants, func(a, b Tenant) bool { return a.At == b.At && a.Moving == b.Moving }) {
			t.Fatal("the plan changed what it was made from")
		}
		moved := make(map[int]bool)
		for _, m := range steps {
			tenant := s.Tenants[m.Tenant]
			from := Replica{Vacate: Unowned}
			if tenant.At >= 0 {
				from = s.Replicas[tenant.At]
			}
			switch {
			case tenant.Moving || moved[m.Tenant] || m.To == tenant.At:
				t.Fatalf("%+v of %+v", m, tenant)
			case !s.Replicas[m.To].Target || slices.Contains(tenant.Barred, m.To):
				t.Fatalf("%+v goes to %+v, barred %v", m, s.Replicas[m.To], tenant.Barred)
			case m.Why == Balance && (tenant.Stays || s.Balance == Unbalanced || !from.Target):
				t.Fatalf("%+v of %+v for balance", m, tenant)
			case m.Why != Balance && m.Why != from.Vacate:
				t.Fatalf("%+v from %+v", m, from)
			}
			moved[m.Tenant] = true
		}
		after := s.done(steps)
		for i, c := range after.Tenants {
			could := slices.ContainsFunc(s.Replicas, func(r Replica) bool { return r.Target })
			if !c.Moving && (c.At < 0 || s.Replicas[c.At].Vacate != "") && len(c.Barred) == 0 && could {
				t.Fatalf("tenant %d stays free, or at one that is to be vacated", i)
			}
		}
		for again := Plan(after); len(again) > 0; again = Plan(after) {
			before := after.unevenness()
			if after = after.done(again); after.unevenness() >= before {
				t.Fatalf("%v bring nothing", again)
			}
		}
	})
}

// Goal: tenants of one weight that may all move end up within one of each other,
// and no more move than have to.
func TestPlanSpread(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := Situation{Balance: BalanceAll, Replicas: slices.Repeat([]Replica{{Target: true}}, rapid.IntRange(1, 20).Draw(t, "replicas"))}
		for range rapid.IntRange(0, 500).Draw(t, "tenants") {
			s.Tenants = append(s.Tenants, Tenant{Weight: 1, At: rapid.IntRange(0, len(s.Replicas)-1).Draw(t, "at")})
		}
		_, numbers := s.loads()
		needed := 0
		for _, n := range numbers {
			needed += max(0, n-(len(s.Tenants)+len(s.Replicas)-1)/len(s.Replicas))
		}
		steps := Plan(s)
		if spread := s.done(steps).spread(); spread > 1 {
			t.Fatalf("the fullest has %d more than the emptiest", spread)
		}
		if len(steps) > needed+len(s.Replicas) {
			t.Fatalf("%d moves, %d were needed", len(steps), needed)
		}
	})
}

// Goal: a tenant that some can't open moves no others, nor does it in the plan that moves it.
func TestPlanBroken(t *testing.T) {
	for _, at := range []int{-1, 0, 1} { // free, at one that is cordoned, at a target
		s := Situation{Balance: BalanceAll, Replicas: []Replica{{Vacate: Cordoned}, {Target: true}, {Target: true}}}
		s.Tenants = append(s.Tenants, Tenant{Weight: 10, At: at, Tried: true})
		for i := range 40 {
			s.Tenants = append(s.Tenants, Tenant{Weight: 1, At: 1 + i%2})
		}
		if steps := Plan(s); slices.ContainsFunc(steps, func(m Step) bool { return m.Tenant != 0 }) {
			t.Errorf("a broken tenant at %d: %+v", at, steps)
		}
	}
}

// large returns the full size: 100,000 tenants on 100 replicas.
func large() Situation {
	s := Situation{Replicas: slices.Repeat([]Replica{{Target: true}}, 100), Tenants: make([]Tenant, 100_000)}
	for i := range s.Tenants {
		s.Tenants[i] = Tenant{Weight: int64(1 + i%3), At: i % 100}
	}
	return s
}

// Goal: at full size, under random churn, the fullest has at most 2 % more than
// the emptiest once a plan is done, a death moves only the dead one's tenants,
// and a load that varies by a percent moves nothing.
func TestPlanAtFullSize(t *testing.T) {
	s := large()
	for round := range 5 {
		s := s
		gone := 7 + 13*round
		s.Replicas = slices.Clone(s.Replicas)
		s.Replicas[gone] = Replica{Vacate: Leaving}
		s.Balance = Unbalanced
		steps := Plan(s)
		for _, m := range steps {
			if s.Tenants[m.Tenant].At != gone {
				t.Fatalf("%+v moves, and only %d leaves", m, gone)
			}
		}
		s = s.done(steps)
		s.Balance = BalanceBig
		if more := Plan(s); len(more)*20 > len(steps) {
			t.Fatalf("%d moves for a replica that leaves, and %d more", len(steps), len(more))
		}
		s.Replicas[gone] = Replica{Target: true} // and comes back
		steps = Plan(s)
		s = s.done(steps)
		mean := int64(2000) // 1000 tenants of 2 each
		if spread := s.spread(); spread > mean/50 || len(steps) > 1100 {
			t.Fatalf("the fullest has %d more than the emptiest after %d moves", spread, len(steps))
		}
		for i := range s.Tenants {
			s.Tenants[i].Stays = false
			if i%51 == 0 {
				s.Tenants[i].Weight = max(1, s.Tenants[i].Weight+rand.Int64N(3)-1)
			}
		}
		if steps := Plan(s); len(steps) > 0 {
			t.Fatalf("noise moves %d tenants", len(steps))
		}
	}
}

// BenchmarkPlan is a plan at full size: one replica has come, another leaves.
func BenchmarkPlan(b *testing.B) {
	s := large()
	for i := range s.Tenants {
		s.Tenants[i].At = i % 99
	}
	s.Replicas[0], s.Balance = Replica{Vacate: Leaving}, BalanceAll
	for b.Loop() {
		if steps := Plan(s); len(steps) < 1500 {
			b.Fatal(len(steps))
		}
	}
}

// Free tenants fill the least loaded replicas, to within the weight of one tenant.
func TestPlaceFillsEvenly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var s Situation
		loads := rapid.SliceOfN(rapid.Int64Range(0, 100), 1, 30).Draw(t, "loads")
		for i, load := range loads {
			s.Replicas = append(s.Replicas, Replica{Target: true, Hash: Hash(fmt.Sprint("r", i)), Load: load})
		}
		for i := range rapid.IntRange(0, 2000).Draw(t, "orphans") {
			s.Tenants = append(s.Tenants, Tenant{Hash: Hash(fmt.Sprint(i)), Weight: 1, At: -1})
		}
		steps := Plan(s)
		for _, step := range steps {
			loads[step.To]++
		}
		if len(steps) != len(s.Tenants) || slices.ContainsFunc(steps, func(step Step) bool { return loads[step.To] > slices.Min(loads)+1 }) {
			t.Fatalf("%d of %d tenants are placed, with loads %v", len(steps), len(s.Tenants), loads)
		}
	})
}

// Replicas of protocol 1 give an orphan to the highest-ranking replica below the
// mean. A different choice could leave it to each other forever.
func TestRoundUpMatchesProtocol1(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := Situation{RoundUp: true}
		for i := range rapid.IntRange(1, 50).Draw(t, "orphans") {
			s.Tenants = append(s.Tenants, Tenant{Hash: Hash(fmt.Sprint(i)), Weight: 1, At: -1})
		}
		loads, total := rapid.SliceOfN(rapid.Int64Range(0, 20), 1, 10).Draw(t, "loads"), int64(len(s.Tenants))
		for i, load := range loads {
			s.Replicas = append(s.Replicas, Replica{Target: true, Hash: Hash(fmt.Sprint("r", i)), Load: load})
			total += load
		}
		for _, step := range Plan(s) {
			want, highest := -1, uint64(0)
			for i, r := range s.Replicas {
				if rank := mix(s.Tenants[step.Tenant].Hash ^ r.Hash); loads[i]*int64(len(loads)) < total && rank >= highest {
					want, highest = i, rank
				}
			}
			loads[want]++
			if step.To != want {
				t.Fatalf("%+v, want replica %d", step, want)
			}
		}
	})
}
