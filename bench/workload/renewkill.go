package workload

import (
	"context"
	"fmt"
	"strings"
	"time"

	"example.com/tenure/bench/cluster"
)

// killUnderRenewals kills the leader and counts the leases that are fenced or lost
// during the following d.
func (b *Bench) killUnderRenewals(ctx context.Context, c *cluster.Cluster, w *crew, system string, d time.Duration) error {
	const resumed = "tenure_holder_resumed_total"
	leader, err := c.Leader()
	if err != nil {
		return err
	}
	before, _, err := w.metric(resumed)
	if err != nil {
		return err
	}
	if err := b.profile(c, "renew-kill"); err != nil {
		return err
	}
	c.Kill(leader)
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	t := w.use(ctx.Done())
	after, _, err := w.metric(resumed) // includes gates that closed between two checks
	if err != nil {
		return err
	}
	_, least, err := w.metric("tenure_holder_least_ttl_left_ratio")
	if err != nil {
		return err
	}
	b.Results.Add("renew/1m/leader-kill/lost", system, "leases lost", float64(t.lost))
	b.Results.Add("renew/1m/leader-kill/fenced", system, "leases fenced", max(float64(t.fenced), after-before))
	b.Results.Add("renew/1m/leader-kill/least-time-to-fence", system, "ms", least*milliseconds(renewTTL))
	return nil
}

// metric returns the sum and the minimum of a metric over all holders.
func (w *crew) metric(name string) (sum, least float64, err error) {
	for i, h := range w.holders {
		var text strings.Builder
		if err := h.WriteMetrics(&text); err != nil {
			return 0, 0, err
		}
		_, rest, _ := strings.Cut(text.String(), "\n"+name+" ")
		var value float64
		if _, err := fmt.Sscan(rest, &value); err != nil {
			return 0, 0, fmt.Errorf("reading %s: %w", name, err)
		}
		sum += value
		if i == 0 || value < least {
			least = value
		}
	}
	return sum, least, nil
}
