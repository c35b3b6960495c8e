package machine

import (
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
)

func TestExpiredCountsOnlyUnrenewedTenures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = 10 * time.Second
		r := newReplica(t)
		r.apply(1, acquire("dead", ttl))
		r.apply(1, acquire("mark", tenure.MinTTL))
		alive := r.apply(1, acquire("alive", ttl))[0].Record
		released := r.apply(1, acquire("released", ttl))[0].Record
		time.Sleep(ttl - 1)
		r.apply(1, renewal("alive", alive.Epoch, ttl))
		r.apply(1, fsm.Command{Kind: fsm.Release, Key: released.Key, Owner: released.Owner, Epoch: released.Epoch})
		if n := r.Expired(); n != 0 {
			t.Errorf("%d tenures expired early", n)
		}
		time.Sleep(time.Nanosecond)
		if n := r.Expired(); n != 1 {
			t.Errorf("%d tenures expired, want 1", n)
		}
	})
}
