package check

import (
	"fmt"

	"example.com/tenure/jepsen-lite/history"
)

// unfenced is W9. A write with an unknown outcome may usually appear at any time, because a replica
// may retry it. But a replica that is down retries nothing, so only the delayed message can have stored it.
func (f *Finding) unfenced(c *copies, delivery *history.Event) {
	var before, after *history.Op // the last reads before the messages arrived, and before their sender restarted
	for _, look := range c.looks {
		switch {
		case look.Complete.Epoch <= delivery.Epoch || look.Return > delivery.T:
		case look.Return < delivery.Until:
			before = look
		default:
			after = look
		}
	}
	if before == nil || after == nil {
		return
	}
	for _, v := range after.Complete.Values.Without(before.Complete.Values, 1<<20) {
		if delivery.Values.Has(v) { // another replica has sent it to the store
			continue
		}
		w := c.writes[v]
		if w == nil || w.Outcome == history.OK || w.Invoke.Node != delivery.Node || w.Call > before.Call || w.Answered() < delivery.Sent {
			continue
		}
		f.violate(Violation{
			Rule: "W9", Claim: ClaimB, Key: c.key, From: before.Return, To: after.Return,
			Sentence: fmt.Sprintf("the store accepted write %d of %s from %s (epoch %d), after epoch %d had served the key without it",
				v, c.key, delivery.Node, delivery.Epoch, before.Complete.Epoch),
			Amount: fmt.Sprintf("its message arrived at %.2fs, when %s was dead; a read returned the write at %.2fs", delivery.Until.Seconds(), delivery.Node, after.Return.Seconds()),
		}, w.Invoke, before.Complete, after.Complete)
		return
	}
}
