package planner

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/fleet/placement"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// planMinutes has a planner read a list each minute, with the weights that weight says. It returns how many
// tenants are moved for balance once it has had ten minutes, and what each replica has in the last list.
func planMinutes(tb testing.TB, minutes, replicas, tenants int, weight func(tenant, minute int) int) (moves int, loads []int) {
	table := state.NewTable("f")
	p := New(Config{Store: holdertest.NewStore(tenure.MonotonicClock()), Quiet: time.Minute, Keys: table.Keys, WithTable: func(use func(*state.Table)) { use(table) }, Work: new(task.Group), Logger: hclog.NewNullLogger()})
	now := time.Now()
	var owners []string
	for i := range replicas {
		owners = append(owners, fmt.Sprintf("r%d/1", i))
		table.Put(tenure.Record{Key: table.Member(owners[i], state.Member{}, nil), Owner: owners[i], Held: true}, now)
	}
	list := make([]Tenant, tenants)
	for i := range list {
		list[i].Name = fmt.Sprint(i)
		table.Put(tenure.Record{Key: table.Keys.Tenant(list[i].Name), Owner: owners[i%replicas], Epoch: 1, Held: true}, now)
	}
	now = now.Add(time.Hour) // nobody has come or moved lately
	for minute := range minutes {
		for i := range list {
			list[i].Weight = weight(i, minute)
		}
		p.takeIn(tb.Context(), list)
		for more := true; more; more = p.evening {
			s := p.situation(table, now)
			steps := placement.Plan(s.Situation)
			for _, m := range steps {
				t := s.tenants[m.Tenant]
				table.Put(tenure.Record{Key: table.Keys.Tenant(t.Name), Owner: s.peers[m.To].Owner, Epoch: t.Epoch + 1, Held: true}, now)
			}
			p.evening = len(steps) > 0
			if minute >= 10 {
				moves += len(steps)
			}
		}
		now = now.Add(time.Minute)
	}
	loads = make([]int, replicas)
	for _, t := range list {
		loads[slices.Index(owners, table.Tenant(t.Name).Owner.Owner)] += t.Weight
	}
	return moves, loads
}

// noisyHour returns how many tenants are moved within an hour in which each weight is up to a tenth off
// what it is in the mean. Half of the tenants weigh the same; of the others the heaviest weighs twice as
// much as the second, three times as much as the third, and so on.
func noisyHour(tb testing.TB, replicas, tenants int) int {
	moves, _ := planMinutes(tb, 70, replicas, tenants, func(tenant, _ int) int {
		mean := 10_000
		if tenant%2 > 0 {
			mean = 10_000 * tenants / (tenant + 1)
		}
		return mean - mean/10 + rand.IntN(mean/5+1)
	})
	return moves
}

// Goal: weights that vary by a tenth move nothing, whatever there is to move.
func TestNoisyHour(t *testing.T) {
	for range 20 {
		for replicas, tenants := range map[int]int{2: 5, 3: 40, 10: 105, 20: 300} {
			if moves := noisyHour(t, replicas, tenants); moves > 0 {
				t.Errorf("%d of %d tenants of %d replicas were moved", moves, tenants, replicas)
			}
		}
	}
}

// Goal: nor do small weights that are off by one, as where a tenant weighs what it has users.
func TestFewUsers(t *testing.T) {
	for users := 2; users < 10; users++ {
		moves, _ := planMinutes(t, 70, 3, 100, func(_, minute int) int {
			if minute == 0 {
				return users
			}
			return users - 1 + rand.IntN(3)
		})
		if moves > 0 {
			t.Errorf("%d tenants of %d users were moved", moves, users)
		}
	}
}

// Goal: loads that come apart for good are evened out, however little each tenant has to do with it.
func TestLoadsComeApart(t *testing.T) {
	for _, percent := range []int{10, 20, 30} {
		moves, loads := planMinutes(t, 120, 2, 100, func(tenant, minute int) int {
			switch {
			case minute < 20:
				return 1000
			case tenant%2 == 0: // those of the first replica
				return 1000 + 10*percent
			}
			return 1000 - 10*percent
		})
		if slices.Max(loads)*10 > slices.Min(loads)*11 || moves > 20 {
			t.Errorf("tenants that grew or shrank by %d %%: the loads are %v after %d moves", percent, loads, moves)
		}
	}
}

// BenchmarkNoisyHour is that hour at full size. What counts is how many tenants are moved.
func BenchmarkNoisyHour(b *testing.B) {
	tenants, moves := 100_000, 0
	if testing.Short() {
		tenants = 1000
	}
	for b.Loop() {
		moves += noisyHour(b, 100, tenants)
	}
	b.ReportMetric(float64(moves)/float64(b.N), "moves")
}
