package fleet

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// An ownerOnly service runs work 1 when it is due. Replicas other than r1 reject reads.
type ownerOnly struct {
	Adapter
	due time.Time
}

func (s ownerOnly) Read(_ context.Context, r Replica, _ string) (Values, error) {
	switch {
	case r.Name != "r1":
		return Values{}, ErrRejected
	case time.Now().Before(s.due):
		return Values{}, nil
	}
	return Values{Values: []uint64{1}}, nil
}

func TestOtherReplicasMayRejectReadsWhileWorkIsPending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 2 * rejectionTime
		_, service := testArena(Config{Adapter: ownerOnly{due: time.Now().Add(delay)}, Model: history.ModelLater, Delay: delay, Timeout: time.Second}, r1, r2)
		key := service.newTrial("k1")
		key.through = r1
		key.sent, key.acknowledged = []uint64{1}, []uint64{1}
		if err := key.compare(t.Context()); err != nil {
			t.Error(err)
		}
	})
}
