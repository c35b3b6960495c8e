package report

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// A diagnosis is a violation in the user's terms.
type diagnosis struct {
	what, how string
	at        time.Duration  // when the proof was complete
	began     time.Duration  // the start of an overlap, or else the same time
	faults    []history.Span // the recent ones, any of which can be the cause
	quotes    []string       // a worker's lines
	fault     *suspect       // nil if no fault came before it
	cause     string
	requests  []request
}

type keyEpoch struct {
	key   string
	epoch uint64
}

// A diagnoser explains violations from the operations that prove them.
type diagnoser struct {
	*history.History
	byKey  map[string][]*history.Op
	byLine map[int]*history.Op // of their invocations and completions
	owners map[keyEpoch]string
}

func newDiagnoser(h *history.History) *diagnoser {
	d := &diagnoser{History: h, byKey: h.ByKey(), byLine: make(map[int]*history.Op), owners: knownOwners(h)}
	for i := range h.Ops {
		op := &h.Ops[i]
		d.byLine[op.Invoke.Line] = op
		if op.Complete != nil {
			d.byLine[op.Complete.Line] = op
		}
	}
	return d
}

// knownOwners returns the owners that responses named or that takeovers revealed. If only one
// replica has responded under each epoch, the service does not forward, and that replica is the owner.
func knownOwners(h *history.History) map[keyEpoch]string {
	owners := make(map[keyEpoch]string)
	for i := range h.Events {
		if e := &h.Events[i]; e.Kind == history.Note && e.F == history.TakenOver && e.Epoch != 0 {
			owners[keyEpoch{e.Key, e.Epoch}] = e.Node
		}
	}
	maps.Copy(owners, soleResponders(h))
	for key, reigns := range check.ReignsOf(h) {
		for _, r := range reigns {
			id := keyEpoch{key, r.Epoch}
			owners[id] = cmp.Or(r.Owner, owners[id])
		}
	}
	return owners
}

// soleResponders returns the replica that responded under each epoch, or nil if any epoch had two.
func soleResponders(h *history.History) map[keyEpoch]string {
	responders := make(map[keyEpoch]string)
	for _, op := range h.Ops {
		if op.Outcome != history.OK || op.Complete.Epoch == 0 {
			continue
		}
		id := keyEpoch{op.Invoke.Key, op.Complete.Epoch}
		if other, ok := responders[id]; ok && other != op.Invoke.Node {
			return nil
		}
		responders[id] = op.Invoke.Node
	}
	return responders
}

func (d *diagnoser) diagnose(v check.Violation) diagnosis {
	out := d.symptom(v)
	out.at = v.To
	if len(out.requests) > 0 && out.requests[0].Outcome == history.OK {
		out.at = max(out.at, out.requests[0].Return)
	}
	if out.began == 0 {
		out.began = out.at
		out.fault = d.suspectAt(out.at)
	}
	if out.cause == lateResponse { // A scenario may have killed the successor since it hit the old owner.
		late := out.requests[0]
		out.fault = d.suspectAt(out.at, cmp.Or(late.Complete.Owner, late.Invoke.Node))
	}
	if out.fault != nil && out.fault.Event.F == plan.ServerRestart && slices.Contains(forgetfulRules, v.Rule) {
		out.cause = forgotten
	}
	if cause := stallCauses[out.fault.scenario()]; cause != "" && v.Rule == "K2" {
		out.cause = cause + "\nIf it only needs longer, raise --available (Config.Available)."
	}
	out.cause = cmp.Or(out.cause, ruleCauses[v.Rule])
	out.faults = d.recentFaults(out.began)
	return out
}

// A diagnosis lists up to mostRecent faults, which ended within recentTTLs of the last one.
const mostRecent, recentTTLs = 5, 3

// recentFaults returns the last faults and exits of replicas that began by t, oldest first.
func (d *diagnoser) recentFaults(t time.Duration) []history.Span {
	faults := slices.Clone(d.Faults)
	for i := range d.Events {
		if e := &d.Events[i]; e.Kind == history.Note && e.F == history.Exited {
			faults = append(faults, history.Span{Event: &history.Event{F: "exit", Targets: []string{e.Node}, Msg: e.Msg}, From: e.T, To: e.T})
		}
	}
	faults = slices.DeleteFunc(faults, func(s history.Span) bool { return s.From > t || !canCause(&s) })
	var last time.Duration
	for _, s := range faults {
		last = max(last, min(s.To, t))
	}
	faults = slices.DeleteFunc(faults, func(s history.Span) bool { return s.To < last-recentTTLs*d.Terms.TTL })
	slices.SortStableFunc(faults, func(a, b history.Span) int { return cmp.Compare(min(a.To, t), min(b.To, t)) })
	faults = faults[max(0, len(faults)-mostRecent):]
	slices.SortStableFunc(faults, func(a, b history.Span) int { return cmp.Compare(a.From, b.From) })
	return faults
}

// symptom says what the clients saw.
func (d *diagnoser) symptom(v check.Violation) diagnosis {
	if v.Checker == history.TellsWork {
		return d.quoteLines(v)
	}
	out := diagnosis{what: v.Sentence, how: v.Amount}
	var ops []*history.Op // the clients' operations in the proof
	for _, line := range v.Lines {
		if op := d.byLine[line]; op != nil && !slices.Contains(ops, op) && (op.Invoke.F == history.Put || op.Invoke.F == history.List) {
			ops = append(ops, op)
		}
	}
	if len(ops) > 0 {
		wrong := max(0, slices.IndexFunc(ops, func(op *history.Op) bool { return op.Return == v.To }))
		out.requests = d.requests(ops[wrong], ops...)
	}
	switch {
	case v.Rule == "L1" && d.Terms.Arena == plan.Fleet:
		out.how = strings.Join(lastErrors(d.History, v.Key, v.To), "\n")
	case d.Terms.Model == history.ModelLater && v.Rule != "S2" && v.Rule != "W3", v.Rule == "W7" && !d.isSet():
	case v.Rule == "W2" && len(ops) == 2 && !d.isSet():
		return d.outdated(ops[0], ops[1])
	case (v.Rule == "W2" || v.Rule == "W5") && len(ops) == 2:
		return d.lost(ops[0], ops[1])
	case v.Rule == "S2" && len(ops) == 2 && ops[0].Complete.Epoch != ops[1].Complete.Epoch:
		slices.SortFunc(ops, func(a, b *history.Op) int { return cmp.Compare(a.Complete.Epoch, b.Complete.Epoch) })
		out.what = "the epoch of " + v.Key + " fell"
		out.how = fmt.Sprintf("%s responded at %.3fs,\nalthough %s had responded at %.3fs", d.who(ops[0]), ops[0].Return.Seconds(), d.who(ops[1]), ops[1].Return.Seconds())
		out.requests = d.requests(ops[0], ops[1])
		if d.outlived(ops[0], ops[1]) {
			out.cause = lateResponse
			out.what = v.Key + " was served by two owners"
		}
	case v.Rule == "W7" && len(ops) == 1:
		twice := ops[0].Complete.Twice
		out.what = fmt.Sprintf("%s has writes twice: %s", v.Key, list(twice.Without(nil, 1<<20)))
		out.how = fmt.Sprintf("%s returned them at %s", d.who(ops[0]), seconds(ops[0].Return))
		if w := d.write(v.Key, twice[0].First); w != nil {
			out.how = fmt.Sprintf("write %d was sent once, through %s at %s; %s", twice[0].First, w.Invoke.Node, seconds(w.Call), out.how)
			out.requests = d.requests(ops[0], w)
		}
	case d.Terms.Arena != plan.Fleet:
		out.cause = fmt.Sprintf("a bug that the %s checker detects: %s", v.Checker, byName()[v.Checker].Sees)
	}
	return out
}

// lost explains a read that lacks what an earlier write or read had established.
func (d *diagnoser) lost(before, read *history.Op) diagnosis {
	key := read.Invoke.Key
	var missing []uint64
	for _, op := range d.byKey[key] {
		if op.Invoke.F == history.Put && op.Outcome == history.OK && op.Return < read.Call && !read.Complete.Values.Has(op.Invoke.Value) {
			missing = append(missing, op.Invoke.Value)
			if before.Invoke.F == history.List { // an acknowledgement is the clearer proof
				before = op
			}
		}
	}
	kind, verb, value := "acknowledged writes", "acknowledged", before.Invoke.Value
	if before.Invoke.F == history.List {
		missing = before.Complete.Values.Without(read.Complete.Values, 1<<20) // W5 proves that there is one
		kind, verb, value = "writes that had been read", "returned", missing[0]
	}
	out := diagnosis{cause: d.whyLost(before, read)}
	out.what = fmt.Sprintf("%s lost %s: %s", key, kind, list(missing))
	again := d.seenAgain(read, missing)
	if again != nil {
		out.what = fmt.Sprintf("%s had a stale read, which lacked %s", key, list(missing))
		out.cause = staleCopy
	} else if isOlder(read, before) && d.outlived(read, before) {
		out.what = fmt.Sprintf("%s was served by two owners: a read lacks the writes %s", key, list(missing))
		out.cause = lateResponse
	}
	out.how = fmt.Sprintf("%s %s %d at %s; a read from %s lacked it at %s", d.who(before), verb, value, seconds(before.Return), d.who(read), seconds(read.Return))
	if again != nil {
		out.how += "; later reads have it"
	} else if later := d.readsAfter(read); len(later) > 0 {
		again = later[len(later)-1] // shows that the loss is permanent
	}
	out.requests = d.requests(read, d.write(key, value), before, again)
	return out
}

// outdated is [diagnoser.lost] for a register or a counter.
func (d *diagnoser) outdated(before, read *history.Op) diagnosis {
	out := diagnosis{cause: d.whyLost(before, read)}
	out.what = read.Invoke.Key + " lost an update or had a stale read: no order of the writes explains a read"
	again := d.caughtUp(read)
	if again != nil {
		out.what = fmt.Sprintf("%s had a stale read: a later one returned %d", read.Invoke.Key, number(again))
		out.cause = staleCopy
	}
	out.how = fmt.Sprintf("%s responded at %s; a read from %s returned %d at %s", d.who(before), seconds(before.Return), d.who(read), number(read), seconds(read.Return))
	out.requests = d.requests(read, before, again)
	return out
}

func (d *diagnoser) isSet() bool { return d.Terms.Model == "" || d.Terms.Model == history.ModelSet }

// isOlder reports whether a's response has a lower epoch than b's.
func isOlder(a, b *history.Op) bool {
	return a.Complete.Epoch != 0 && a.Complete.Epoch < b.Complete.Epoch
}

// outlived reports whether the tenure that served late had begun before that of newer, on another
// replica. Otherwise the epoch may only have been reset.
func (d *diagnoser) outlived(late, newer *history.Op) bool {
	if owner := d.owner(late); owner != "" && owner == d.owner(newer) {
		return false
	}
	return slices.ContainsFunc(d.byKey[late.Invoke.Key], func(op *history.Op) bool {
		return op.Outcome == history.OK && op.Complete.Epoch == late.Complete.Epoch && op.Call <= newer.Return
	})
}

// whyLost returns the cause of a read that contradicts an earlier response, or "" if the history
// allows several.
func (d *diagnoser) whyLost(before, read *history.Op) string {
	stuck := d.stuckIn(before)
	if gone := before.Complete.Values.Without(read.Complete.Values, 1); len(gone) > 0 && d.isSet() {
		stuck = d.stuckIn(d.write(read.Invoke.Key, gone[0])) // a write that was read, but not acknowledged
	}
	if isOlder(read, before) || d.isolated(read) != nil || stuck != nil || !d.lateWrite(before, read) {
		return ""
	}
	return lateOverwrite
}

// long reports whether a fault lasted long enough for a takeover.
func (d *diagnoser) long(s *history.Span) bool {
	return canCause(s) && s.To-s.From > d.Terms.TTL/2
}

// canCause excludes stalls of the host, and the delays with which a scenario times its real fault.
func canCause(s *history.Span) bool {
	timing := s.Event.F == plan.Slow && s.Event.Msg != "" && s.Event.Msg != plan.LateRenewal
	return s.Event.F != history.Stall && !timing
}

// stuckIn returns the long fault throughout which an old owner's operation was in flight.
func (d *diagnoser) stuckIn(op *history.Op) *history.Span {
	if op == nil || op.Complete == nil {
		return nil
	}
	for i := range slices.Backward(d.Faults) { // a pause follows the faults that prepare it
		s := &d.Faults[i]
		if d.long(s) && op.Call <= s.From+d.Terms.TTL/10 && op.Answered() >= s.To-d.Terms.TTL/10 && (op.Complete.Epoch == 0 || op.Complete.Epoch <= d.epochAt(op.Invoke.Key, s.From)) {
			return s
		}
	}
	return nil
}

// isolated returns the scenario's fault that cut the replica off from its servers while it
// served a read without an epoch.
func (d *diagnoser) isolated(read *history.Op) *history.Span {
	for i := range d.Faults {
		s := &d.Faults[i]
		aimed := s.Event.Msg == plan.LateRenewal || s.Event.Msg == plan.LostSession
		if aimed && read.Complete.Epoch == 0 && hits(s, read.Invoke.Node) && s.From <= read.Call && read.Return <= s.To {
			return s
		}
	}
	return nil
}

// lateWrite reports whether a long fault delayed a write beyond lost, and read has that write
// although the successor did not. The old owner could also have applied the write to a stale cache
// after it had regained the key, so its response must rule that out.
func (d *diagnoser) lateWrite(lost, read *history.Op) bool {
	var successorHad history.Set // nil if it was not read
	for _, op := range d.byKey[read.Invoke.Key] {
		if op.Invoke.F == history.List && op.Outcome == history.OK && op.Return < read.Call && op.Call >= lost.Call &&
			(op.Complete.Epoch == lost.Complete.Epoch || op.Complete.Values.Has(lost.Invoke.Value)) {
			successorHad = op.Complete.Values
		}
	}
	if successorHad == nil || d.Terms.Model == history.ModelCounter {
		return false
	}
	for i := range slices.Backward(d.Faults) {
		s := &d.Faults[i]
		if !d.long(s) || lost.Return < s.From || s.To < lost.Return {
			continue
		}
		for _, op := range d.byKey[read.Invoke.Key] {
			inFlight := op.Invoke.F == history.Put && op.Call <= s.From+d.Terms.TTL/10 && op.Return > lost.Return
			waited := op.Complete == nil || op.Complete.Epoch > lost.Complete.Epoch // for a later epoch
			if !inFlight || waited || !read.Complete.Values.Has(op.Invoke.Value) || successorHad.Has(op.Invoke.Value) {
				continue
			}
			onWaking := (op.Complete.T - s.To).Abs() < d.Terms.TTL/4
			if onWaking && (op.Outcome != history.OK || op.Complete.Epoch != 0) {
				return true
			}
		}
	}
	return false
}

// epochAt returns the highest epoch that had been reported for a key by t.
func (d *diagnoser) epochAt(key string, t time.Duration) (epoch uint64) {
	for _, op := range d.byKey[key] {
		if op.Outcome == history.OK && op.Return <= t {
			epoch = max(epoch, op.Complete.Epoch)
		}
	}
	return epoch
}

// hits reports whether a fault's targets include the replica or one of its outgoing links.
func hits(s *history.Span, replica string) bool {
	return slices.ContainsFunc(s.Event.Targets, func(target string) bool {
		from, _, _ := strings.Cut(target, ">")
		return from == replica
	})
}

func (d *diagnoser) write(key string, value uint64) *history.Op {
	for _, op := range d.byKey[key] {
		if op.Invoke.F == history.Put && op.Invoke.Value == value {
			return op
		}
	}
	return nil
}

func (d *diagnoser) owner(op *history.Op) string {
	return cmp.Or(op.Complete.Owner, d.owners[keyEpoch{op.Invoke.Key, op.Complete.Epoch}])
}

// who names the owner that responded, or else the replica that the client asked.
func (d *diagnoser) who(op *history.Op) string {
	if op.Complete.Epoch == 0 {
		return cmp.Or(d.owner(op), op.Invoke.Node) // the service may have no owners
	}
	name := cmp.Or(d.owner(op), "the owner behind "+op.Invoke.Node)
	return fmt.Sprintf("%s (epoch %d)", name, op.Complete.Epoch)
}

// list writes the first few values, as in "134, 151, 154".
func list(values []uint64) string {
	const most = 8
	text := strings.ReplaceAll(strings.Trim(fmt.Sprint(values[:min(len(values), most)]), "[]"), " ", ", ")
	if len(values) > most {
		text += fmt.Sprintf(" and %d more", len(values)-most)
	}
	return text
}
