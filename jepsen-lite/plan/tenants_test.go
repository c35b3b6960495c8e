package plan_test

import (
	"testing"

	"example.com/tenure/jepsen-lite/plan"
)

func TestTenantPlans(t *testing.T) {
	for _, workload := range []string{plan.Tenants, plan.OnDemand} {
		kinds, evictions := make(map[string]int), 0
		for seed := range uint64(60) {
			p := plan.Draw(seed, plan.Options{Workload: []string{workload}})
			if err := p.Validate(); err != nil {
				t.Fatalf("%s, seed %d: %v", workload, seed, err)
			}
			for _, f := range p.Faults {
				kinds[f.Kind]++
			}
			if p.Terms().Eviction > 0 {
				evictions++
			}
		}
		if kinds[plan.Unreachable] == 0 || kinds[plan.AddressReused] == 0 || evictions == 0 {
			t.Errorf("%s: faults %v, %d plans that check eviction", workload, kinds, evictions)
		}
	}
	p := plan.Draw(1, plan.Options{Workload: []string{plan.Contended}, Kinds: []string{plan.AddressReused}})
	if p.Validate() == nil {
		t.Error("address-reused is valid without tenants")
	}
}
