package local

import (
	"context"
	"testing"
	"testing/synctest"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/ctxwait"
)

func TestWaitInARequestEndsWithEachCause(t *testing.T) {
	for _, cause := range []string{"ready", "parent", "tenancy", "lease", "interrupt", "end"} {
		synctest.Test(t, func(t *testing.T) {
			h, err := holder.New(holder.Config{Store: holdertest.NewStore(tenure.MonotonicClock()), Replica: "r", Clock: tenure.MonotonicClock()})
			if err != nil {
				t.Fatal(err)
			}
			defer h.Close(context.Background())
			lease, err := h.Acquire(t.Context(), "k")
			if err != nil {
				t.Fatal(err)
			}
			parent, cancelParent := context.WithCancel(t.Context())
			defer cancelParent()
			tenancy, cancelTenancy := context.WithCancel(t.Context())
			defer cancelTenancy()
			ctx := &requestContext{Context: parent, lease: lease, tenancy: tenancy}
			ready, results := make(chan struct{}), make(chan error, 2)
			for range cap(results) {
				go func() { results <- ctxwait.Receive(ctx, ready) }()
			}
			synctest.Wait()
			if len(results) > 0 {
				t.Fatalf("%s: the wait ended early", cause)
			}
			map[string]func(){
				"ready": func() { close(ready) }, "parent": cancelParent, "tenancy": cancelTenancy,
				"lease": func() { _ = lease.Release(t.Context()) }, "interrupt": ctx.interrupt, "end": ctx.end,
			}[cause]()
			synctest.Wait()
			if len(results) < cap(results) {
				t.Fatalf("%s: the wait continues", cause)
			}
			if err := <-results; (err == nil) != (cause == "ready") || ctx.isBound.Load() != (err != nil) {
				t.Errorf("%s: error %v, bound %v", cause, err, ctx.isBound.Load())
			}
		})
	}
}
