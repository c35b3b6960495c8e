package leader

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/linger"
)

func TestAllRenewedOnlyIfEachWasRenewedAsAsked(t *testing.T) {
	const leases = 128
	for name, test := range map[string]struct {
		change func(req *Request, last *fsm.Command)
		all    bool
		err    error // of the last command
	}{
		"unchanged":   {change: func(*Request, *fsm.Command) {}, all: true},
		"not brief":   {change: func(req *Request, _ *fsm.Command) { req.Brief = false }},
		"reordered":   {change: func(req *Request, _ *fsm.Command) { slices.Reverse(req.Commands) }},
		"shorter TTL": {change: func(_ *Request, c *fsm.Command) { c.TTL /= 2 }},
		"a release":   {change: func(_ *Request, c *fsm.Command) { c.Kind = fsm.Release }},
		"other epoch": {change: func(_ *Request, c *fsm.Command) { c.Epoch++ }, err: tenure.ErrLost},
		"other owner": {change: func(_ *Request, c *fsm.Command) { c.Owner = "b" }, err: tenure.ErrLost},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, b *bench) {
				req, neighbor := b.keeper("a", leases, time.Minute), b.keeper("b", leases, time.Minute)
				req.Brief = true
				neighbor.Brief = true
				test.change(req, &req.Commands[leases-1])
				done := 0
				for _, r := range []*Request{req, neighbor} {
					r.Done = func(*Request) { done++ }
					if err := b.s.Submit(r); err != nil {
						t.Fatal(err)
					}
				}
				time.Sleep(linger.Max)
				synctest.Wait()
				if done != 2 || req.AllRenewed != test.all || !neighbor.AllRenewed {
					t.Fatalf("%d calls of Done; AllRenewed is %t, and %t for the neighbor", done, req.AllRenewed, neighbor.AllRenewed)
				}
				if !test.all && !errors.Is(req.Results[leases-1].Err, test.err) {
					t.Errorf("got %+v, want error %v", req.Results[leases-1], test.err)
				}
				neighbor.Recycle()
				if left := b.s.End(neighbor, context.Canceled); len(left) != 0 {
					t.Errorf("End returned %d results of a request that is done", len(left))
				}
			})
		})
	}
}
