package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// reignAnswers returns the answers that tell an epoch, by invocation.
func reignAnswers(ops []*history.Op) []*history.Op {
	return slices.DeleteFunc(slices.Clone(ops), func(op *history.Op) bool {
		asked := op.Invoke.F == history.Put || op.Invoke.F == history.List
		return !asked || op.Outcome != history.OK || op.Complete.Epoch == 0
	})
}

// A Reign is the time in which a key's owner is known to have answered under
// one epoch: it was asked at From at the earliest, and its last answer came at
// To. Reigns that follow each other may overlap, since a request takes its
// time.
type Reign struct {
	Key, Owner string
	Epoch      uint64
	From, To   time.Duration
	Answers    int
}

// ReignsOf returns the reigns of each key, by their beginning. An answer that
// does not tell its owner counts for the one that others tell of its epoch.
func ReignsOf(h *history.History) map[string][]*Reign {
	out := make(map[string][]*Reign)
	for key, ops := range h.ByKey() {
		for _, op := range reignAnswers(ops) {
			r := reignIn(out[key], op.Complete.Epoch, op.Complete.Owner)
			if r == nil {
				r = &Reign{Key: key, Epoch: op.Complete.Epoch, From: op.Call}
				out[key] = append(out[key], r)
			}
			r.Owner = cmp.Or(r.Owner, op.Complete.Owner)
			r.To = max(r.To, op.Return)
			r.Answers++
		}
	}
	return out
}

// reignIn returns the reign that an answer belongs to, nil if it begins one.
func reignIn(reigns []*Reign, epoch uint64, owner string) *Reign {
	for _, r := range slices.Backward(reigns) {
		if r.Epoch == epoch && (r.Owner == owner || r.Owner == "" || owner == "") {
			return r
		}
	}
	return nil
}

// reigns tells who answered for a key between two instants.
func reigns(h *history.History, key string, from, to time.Duration) []string {
	var out []string
	for _, r := range ReignsOf(h)[key] {
		if r.From > to || r.To < from || len(out) == mostChains {
			continue
		}
		owner := r.Owner
		if owner == "" {
			owner = "an unknown owner"
		}
		out = append(out, fmt.Sprintf("%s epoch %d of %s: first request at %s, last response at %s, %d responses", r.Key, r.Epoch, owner, at(r.From), at(r.To), r.Answers))
	}
	return out
}
