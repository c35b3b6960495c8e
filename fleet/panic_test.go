package fleet_test

import (
	"context"
	"testing"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

func TestCloseAfterPanicInCall(t *testing.T) {
	var missing context.Context
	work := func(context.Context, bool) error { return nil }
	for name, call := range map[string]func(*fleet.Fleet[bool]) error{
		"Do":     func(f *fleet.Fleet[bool]) error { return f.Do(missing, "ann", work) },
		"Create": func(f *fleet.Fleet[bool]) error { return f.Create(missing, "ann") },
		"Delete": func(f *fleet.Fleet[bool]) error { return f.Delete(missing, "ann") },
		"Drain":  func(f *fleet.Fleet[bool]) error { return f.Drain(missing) },
		"work":   func(f *fleet.Fleet[bool]) error { return f.Do(t.Context(), "ann", nil) },
	} {
		t.Run(name, func(t *testing.T) {
			f, err := fleet.Join(t.Context(), fleet.Config[bool]{
				Name: "orders", Cluster: holdertest.NewStore(nil), Replica: "r1", Tenants: fleet.OnDemand(fleet.Demand{}),
				Open:  func(context.Context, string, *holder.Lease) (bool, error) { return true, nil },
				Erase: func(context.Context, string, *holder.Lease) error { return nil },
			})
			if err != nil {
				t.Fatal(err)
			}
			defer func() {
				_ = recover()
				if err := f.Close(); err != nil {
					t.Error(err)
				}
			}()
			t.Errorf("the call returned %v instead of panicking", call(f))
		})
	}
}
