package seats

import (
	"fmt"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// The leader's host dies silently, at some point between two renewals. The other replicas must
// find the next leader before their fences.
func TestDeadLeaderClosesNoGateWithAShortTTL(t *testing.T) {
	const ttl = 3 * time.Second
	const period = ttl / 3 * 15 / 16
	for _, early := range []time.Duration{time.Millisecond, 500 * time.Millisecond} {
		t.Run(fmt.Sprint(early), func(t *testing.T) {
			simulate(t, func(l *lab) {
				l.create(4)
				dead := l.voters()[0]
				var leases []*holder.Lease
				for _, r := range without(l.running, dead) {
					h, err := holder.New(holder.Config{Store: r.Client(), Replica: r.host.name, TTL: ttl, Clock: tenure.MonotonicClock()})
					l.must(err)
					defer h.Close(l.Context())
					lease, err := h.Acquire(l.Context(), h.Owner())
					l.must(err)
					leases = append(leases, lease)
				}
				time.Sleep(3 * ttl)
				sinceRenewal := ttl - ttl/10 - leases[0].Remaining()
				time.Sleep(2*period - sinceRenewal - early)
				defer l.isolate(dead)()

				least := ttl
				for range 400 {
					time.Sleep(10 * time.Millisecond)
					for _, lease := range leases {
						least = min(least, lease.Remaining())
					}
				}
				if least == 0 {
					l.Error("a gate has closed")
				}
			})
		})
	}
}
