package ways

import (
	"fmt"
	"testing"
	"time"
)

const clockFormat = "04:05.000"

// check reports each way as a subtest.
func (c *contest) check(t *testing.T) {
	if t.Failed() {
		return
	}
	t.Logf("the partition began at %s, and the cluster was replaced after %v", c.cutAt.Format(clockFormat), c.sinceCut(c.replacedAt))
	for _, e := range c.entries {
		t.Run(e.Name, func(t *testing.T) {
			switch owners, limit := e.history.overlap(), max(e.Owners, 1); {
			case len(owners) > limit:
				t.Errorf("%d owners, including this one: %s", len(owners), c.describe(owners[len(owners)-1]))
			case len(owners) < limit:
				t.Errorf("inconclusive: the key never had %d owners", limit)
			}
			if !e.heldInOld || !e.history.has(c.onOldSide) {
				t.Error("inconclusive: the old side did not own the key when the partition began")
			}
			if !e.heldInNew || !e.history.has(func(term term) bool { return c.onNewSide(term) && term.from.Before(c.lastAt) }) {
				t.Error("inconclusive: the new side did not own the key while the old cluster ran")
			}
			if t.Failed() {
				for _, term := range e.history.terms {
					t.Log(c.describe(term))
				}
				t.Logf("the key is %s, and the last errors were %v", e.key, e.history.errors)
			}
		})
	}
}

func (c *contest) onOldSide(t term) bool {
	return t.replica != c.replicas[third].Name && t.from.Before(c.cutAt) && t.to.After(c.cutAt)
}

func (c *contest) onNewSide(t term) bool {
	return t.replica == c.replicas[third].Name && t.to.After(c.replacedAt)
}

func (c *contest) describe(t term) string {
	return fmt.Sprintf("%s owned the key from %v to %v into the partition", t.replica, c.sinceCut(t.from), c.sinceCut(t.to))
}

func (c *contest) sinceCut(at time.Time) time.Duration {
	return at.Sub(c.cutAt).Round(time.Millisecond)
}
