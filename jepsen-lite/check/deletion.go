package check

import (
	"fmt"

	"example.com/tenure/jepsen-lite/history"
)

// addErase notes that the epochs below an erase may be gone from its start, and
// are gone once it has succeeded. An erase without a request excuses no loss.
func (c *copies) addErase(op *history.Op) {
	if len(c.deletes) == 0 {
		return
	}
	c.sent = append(c.sent, forgotten{op.Call, op.Invoke.Epoch - 1, op})
	if op.Outcome == history.OK {
		c.deleted = append(c.deleted, forgotten{op.Return, op.Invoke.Epoch - 1, op})
	}
}

// finishDeletions adds the client's view, which holds whatever the fleet erased: a
// successful deletion covers every tenure that acknowledged a write before it began.
func (c *copies) finishDeletions() {
	var written []forgotten
	for epoch, t := range c.tenures {
		if len(t.acked) > 0 {
			written = append(written, forgotten{at: t.acked[0].Return, epoch: epoch})
		}
	}
	written = highest(written)
	for _, op := range c.deletes {
		if op.Outcome == history.OK {
			epoch, _ := forgottenBy(written, op.Call)
			c.deleted = append(c.deleted, forgotten{op.Return, epoch, op})
		}
	}
	c.deleted = highest(c.deleted)
}

// mayBeErased reports whether a successor may have removed the copy that read used.
func (c *copies) mayBeErased(read *history.Op) bool {
	return len(c.deletes) > 0 && read.Invoke.Epoch <= c.mayForget(read.Return)
}

// readAfterDelete is W8.
func (f *Finding) readAfterDelete(c *copies, read *history.Op) {
	dead, deletion := forgottenBy(c.deleted, read.Call)
	if deletion == nil || read.Invoke.Epoch <= dead {
		return // a paused former owner may read its own copy; its gate withholds the result
	}
	if v, found := read.Complete.Values.Common(c.upTo(dead)); found {
		f.violate(Violation{
			Rule: "W8", Claim: ClaimB, Key: c.key, From: deletion.Return, To: read.Return,
			Sentence: fmt.Sprintf("%s %s write %d of %s at %s, after the tenant was deleted at %s",
				by(read), didLook(read), v, c.key, at(read.Return), at(deletion.Return)),
		}, read.Complete, deletion.Complete, c.writes[v].Invoke)
	}
}

// coverDemand counts the sleeps and deletions of on-demand tenants.
func coverDemand(seen map[string]int, h *history.History) {
	closed := closedTenures(h)
	for _, op := range h.Ops {
		switch e := op.Invoke; {
		case op.Outcome != history.OK:
		case e.F == history.Delete:
			seen[Deletions]++
		case e.F == history.Release && e.Next == "" && closed[tenureID{e.Key, e.Owner, e.Epoch}]:
			seen[Sleeps]++
		}
	}
}
