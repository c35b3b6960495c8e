package check

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/anishathalye/porcupine"

	"example.com/tenure/jepsen-lite/history"
)

// This file checks keys that hold a single number, a register or a counter, with Porcupine.
//
// Porcupine's search is exponential in the number of concurrent operations, and a write with
// an unknown outcome stays concurrent forever. Three simplifications keep it short. None of
// them can make a correct history fail:
//
//   - An unknown write to a register counts only if a read returned it. Unknown writes to a
//     counter only raise the number that a read may return.
//   - The remaining writes that no read identifies are interchangeable, so they take effect
//     in one fixed order.
//   - A read that overlaps no other operation fixes the state, and the history is cut there.

// searchTime limits one search.
const searchTime = 10 * time.Second

// A cell is the state of a key.
type cell struct {
	value     uint64
	anonymous uint64 // how many interchangeable writes have taken effect
}

// An access is an operation on a cell.
type access struct {
	call, ret time.Duration
	read      *history.Op // nil for a write
	value     uint64      // that was read, or written by an identified write
	number    uint64      // of an interchangeable write, from 1
	unknown   uint64      // for a read: the unknown writes that were sent before it returned
}

// unread stands for a register's value that no read returned.
const unread = ^uint64(0)

func (c cell) after(a access, counter bool) (next cell, legal bool) {
	switch {
	case a.read != nil && counter:
		return cell{a.value, c.anonymous}, c.value <= a.value && a.value <= c.anonymous+a.unknown
	case a.read != nil:
		return c, c.value == a.value
	case a.number == 0:
		return cell{a.value, c.anonymous}, true
	case counter:
		return cell{c.value + 1, a.number}, a.number == c.anonymous+1
	}
	return cell{unread, a.number}, a.number == c.anonymous+1
}

// numberOf returns what a read of a register or a counter returned.
func numberOf(read *history.Op) uint64 {
	switch values := read.Complete.Values; {
	case len(values) == 0:
		return 0
	case len(values) == 1 && values[0].First == values[0].Last:
		return values[0].First
	}
	return unread - 1 // several numbers, which no write explains
}

// accesses returns the operations of one key that the search must order, by their calls.
func accesses(ops []*history.Op, counter bool) (all []access) {
	firstRead := make(map[uint64]time.Duration)
	var calls, returns, unknown []time.Duration
	for _, op := range ops {
		if op.Invoke.F == history.Put && op.Outcome == history.Info {
			unknown = append(unknown, op.Call)
		}
	}
	for _, op := range ops {
		if op.Invoke.F == history.List && op.Outcome == history.OK {
			sent, _ := slices.BinarySearch(unknown, op.Return+1)
			value := numberOf(op)
			all = append(all, access{call: op.Call, ret: op.Return, read: op, value: value, unknown: uint64(sent)})
			firstRead[value] = min(cmp.Or(firstRead[value], op.Return), op.Return)
		}
	}
	for _, op := range ops {
		switch read, identified := firstRead[op.Invoke.Value]; {
		case op.Invoke.F != history.Put || op.Outcome == history.Fail:
		case identified && !counter:
			all = append(all, access{call: op.Call, ret: max(op.Call, min(op.Return, read)), value: op.Invoke.Value})
		case op.Outcome == history.OK:
			calls, returns = append(calls, op.Call), append(returns, op.Return)
		}
	}
	slices.Sort(returns)
	for i := range calls {
		all = append(all, access{call: calls[i], ret: returns[i], number: uint64(i + 1)})
	}
	slices.SortStableFunc(all, func(a, b access) int { return cmp.Compare(a.call, b.call) })
	return all
}

func checkSingle(h *history.History, f *Finding) {
	counter, byKey := h.Terms.Model == history.ModelCounter, h.ByKey()
	for _, key := range keysOf(byKey) {
		all := accesses(byKey[key], counter)
		var start, end cell
		from, busy := 0, time.Duration(-1)
		for i, a := range all {
			end.anonymous = max(end.anonymous, a.number)
			last := i == len(all)-1
			alone := a.read != nil && busy < a.call && (last || a.ret < all[i+1].call)
			busy = max(busy, a.ret)
			if a.read != nil {
				f.Looked++
			}
			if !alone && !last {
				continue
			}
			if result := linearize(start, all[from:i+1], counter, history.Never); result == porcupine.Unknown {
				f.unknown("the search for an order of %s before %s took more than %v", key, at(a.ret), searchTime)
				break
			} else if result == porcupine.Illegal {
				f.violateSingle(byKey[key], firstIllegal(start, all[from:i+1], counter), counter)
				break // later reads would repeat it
			}
			from, start = i+1, cell{a.value, end.anonymous}
		}
	}
}

// linearize checks the writes, and the reads that returned by until.
func linearize(start cell, part []access, counter bool, until time.Duration) porcupine.CheckResult {
	var ops []porcupine.Operation
	for _, a := range part {
		if a.read == nil || a.ret <= until {
			ops = append(ops, porcupine.Operation{Input: a, Call: int64(a.call), Return: int64(a.ret)})
		}
	}
	return porcupine.CheckOperationsTimeout(porcupine.Model{
		Init: func() any { return start },
		Step: func(state, input, _ any) (bool, any) {
			next, legal := state.(cell).after(input.(access), counter)
			return legal, next
		},
	}, ops, searchTime)
}

// firstIllegal returns the earliest read that makes an illegal part illegal.
func firstIllegal(start cell, part []access, counter bool) access {
	reads := slices.DeleteFunc(slices.Clone(part), func(a access) bool { return a.read == nil })
	slices.SortFunc(reads, func(a, b access) int { return cmp.Compare(a.ret, b.ret) })
	return reads[sort.Search(len(reads)-1, func(i int) bool { return linearize(start, part, counter, reads[i].ret) == porcupine.Illegal })]
}

// violateSingle reports an illegal read under the rule of [Data] that is closest.
func (f *Finding) violateSingle(ops []*history.Op, a access, counter bool) {
	read, sent, written := a.read, uint64(0), a.value == 0
	var before *history.Op // the latest response that the read contradicts
	for _, op := range ops {
		if op.Invoke.F == history.Put && op.Outcome != history.Fail && op.Call <= read.Return {
			sent, written = sent+1, written || op.Invoke.Value == a.value
		}
		differs := op.Outcome == history.OK && (op.Invoke.F == history.Put && (counter || op.Invoke.Value != a.value) || op.Invoke.F == history.List && numberOf(op) != a.value)
		if differs && op.Return < read.Call && (before == nil || before.Invoke.F == history.List && op.Invoke.F == history.Put || op.Invoke.F == before.Invoke.F && op.Return > before.Return) {
			before = op
		}
	}
	v := Violation{Claim: ClaimB, Key: read.Invoke.Key, From: read.Call, To: read.Return}
	v.Sentence = fmt.Sprintf("%s read %d from %s at %s", by(read), a.value, v.Key, at(read.Return))
	switch {
	case counter && a.value > sent:
		v.Rule, v.Sentence = "W7", v.Sentence+fmt.Sprintf(", after only %d increments", sent)
	case !counter && !written:
		v.Rule, v.Sentence = "W3", v.Sentence+", which no write explains"
	default:
		v.Rule, v.Sentence = "W2", v.Sentence+", which no order of the writes and the earlier reads explains"
		if before != nil {
			f.violate(v, before.Complete, read.Invoke, read.Complete)
			return
		}
	}
	f.violate(v, read.Invoke, read.Complete)
}
