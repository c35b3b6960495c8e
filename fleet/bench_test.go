package fleet_test

import (
	"context"
	"fmt"
	"runtime"
	"testing"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

func benchFleet(b *testing.B) (do func(tenant string)) {
	f, err := fleet.Join(b.Context(), fleet.Config[int]{
		Name: "bench", Cluster: holdertest.NewStore(nil), Replica: "r1", Tenants: fleet.OnDemand(fleet.Demand{MaxOpen: b.N + 1}),
		Open: func(context.Context, string, *holder.Lease) (int, error) { return 0, nil },
	})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = f.Close() })
	return func(tenant string) {
		if err := f.Do(b.Context(), tenant, func(context.Context, int) error { return nil }); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkDo(b *testing.B) {
	do := benchFleet(b)
	b.ReportAllocs()
	for b.Loop() {
		do("ann")
	}
}

// The heap includes the tenants' records in the in-memory cluster.
func BenchmarkOpenTenant(b *testing.B) {
	heap := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	do, before := benchFleet(b), heap()
	for i := range b.N {
		do(fmt.Sprint("tenant-", i))
	}
	b.ReportMetric((heap()-before)/float64(b.N), "B/tenant")
}
