package leader

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/internal/linger"
)

// A caller can give up just as its request is done. End must then not read the results, which
// may belong to another request.
func TestEndAfterRecycle(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		req := b.keeper("a", 128, time.Minute)
		renewed := 0
		req.Done = func(r *Request) {
			for i, result := range r.Results {
				if result.Err == nil && result.Grant.Record.Key == r.Commands[i].Key {
					renewed++
				}
			}
			r.Recycle()
		}
		if err := b.s.Submit(req); err != nil {
			t.Fatal(err)
		}
		time.Sleep(linger.Max)
		synctest.Wait()
		if left := b.s.End(req, context.Canceled); renewed != 128 || len(left) != 0 {
			t.Errorf("%d tenures were renewed, and End returned %d results", renewed, len(left))
		}
	})
}
