package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// A row is a key's record while the committed log is replayed. It is written
// from DESIGN 2.2 and shares nothing with the product's state machine.
type row struct {
	known      bool // there is a record
	held       bool
	owner, req string
	epoch      uint64
	forgotten  uint64
	ttl        time.Duration
	grant      uint64 // grant index
}

// A version is a row as it stood from one log command on.
type version struct {
	row
	event   *history.Event // the command that made it, nil for the beginning
	applied bool           // the command took effect
	before  row
}

// grants reports whether the command began a tenure.
func (v *version) grants() bool {
	return v.applied && v.event.F == history.Acquire && (v.epoch != v.before.epoch || !v.before.held)
}

// A replayed is the committed log, applied.
type replayed struct {
	commands []*version            // in log order
	byKey    map[string][]*version // likewise, each list starts with the empty row
	floor    uint64                // of the forgotten epochs of keys without a record
	stopped  bool                  // the floor does not move
	base     uint64                // below all epochs, since the cluster was founded
	tenures  []*history.Event      // by number, from 1: the command that began it
	epochs   []uint64              // likewise: its epoch
}

// replay applies the log commands of a history in the order of the log. A
// command that names its tenure by number gets the names that it stands for.
func replay(h *history.History) *replayed {
	var log []*history.Event
	for i := range h.Events {
		if h.Events[i].Kind == history.Log {
			log = append(log, &h.Events[i])
		}
	}
	slices.SortStableFunc(log, func(a, b *history.Event) int {
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Pos, b.Pos))
	})
	r := &replayed{byKey: make(map[string][]*version)}
	for _, e := range log {
		if e.F == history.Cluster {
			r.configure(e)
		} else {
			r.apply(e)
		}
	}
	return r
}

// configure applies a cluster command.
func (r *replayed) configure(e *history.Event) {
	r.base = max(r.base, e.Epoch)
	if e.Floor == "" {
		return
	}
	r.stopped = e.Floor == history.FloorStopped
	for key, list := range r.byKey {
		last := list[len(list)-1].row
		if v := (&version{row: last, before: last, event: e}); r.dropIfForgotten(v) {
			r.byKey[key] = append(list, v)
		}
	}
}

// dropIfForgotten drops a free record that has no live epoch, if the floor can move.
func (r *replayed) dropIfForgotten(v *version) bool {
	if r.stopped || !v.known || v.held || v.forgotten != v.epoch {
		return false
	}
	r.floor, v.known = max(r.floor, v.epoch), false
	return true
}

// at returns a key's versions.
func (r *replayed) at(key string) []*version {
	if r.byKey[key] == nil {
		r.byKey[key] = []*version{{}}
	}
	return r.byKey[key]
}

// name gives a command with a number its key, owner and epoch. A number that
// was not given yet leaves them empty.
func (r *replayed) name(e *history.Event) {
	if n := int(e.Number); n > 0 && n <= len(r.tenures) {
		e.Key, e.Owner, e.Epoch = r.tenures[n-1].Key, r.tenures[n-1].Owner, r.epochs[n-1]
	}
}

func (r *replayed) apply(e *history.Event) {
	r.name(e)
	list := r.at(e.Key)
	before := list[len(list)-1].row
	v := &version{row: before, before: before, event: e}
	v.applied = v.row.apply(e, r)
	if v.grants() {
		r.tenures, r.epochs = append(r.tenures, e), append(r.epochs, v.epoch)
	}
	r.dropIfForgotten(v)
	r.commands = append(r.commands, v)
	r.byKey[e.Key] = append(list, v)
}

// apply reports whether the command took effect.
func (w *row) apply(e *history.Event, r *replayed) bool {
	mine := w.known && w.held && w.owner == e.Owner && (e.Epoch != 0 && w.epoch == e.Epoch || e.Epoch == 0 && w.req == e.Req)
	switch {
	case e.F == history.Acquire:
		return w.acquire(e, r)
	case !mine:
		return false
	case e.F == history.Renew:
		w.ttl, w.grant = max(w.ttl, e.TTL), e.Index
	case e.F == history.Release:
		w.held, w.ttl, w.grant = false, 0, 0
	case e.F == history.Forget:
		w.forgotten = w.epoch
	}
	return true
}

func (w *row) acquire(e *history.Event, r *replayed) bool {
	same := w.known && w.owner == e.Owner && w.req == e.Req
	switch {
	case same && w.held:
		w.ttl, w.grant = max(w.ttl, e.TTL), e.Index
		return true
	case same:
		return false
	case w.known && w.held && (e.SeenEpoch != w.epoch || e.SeenIndex != w.grant):
		return false
	case !w.known:
		w.epoch, w.forgotten = max(r.floor, r.base), r.floor
	}
	w.known, w.held, w.owner, w.req = true, true, e.Owner, e.Req
	w.epoch++
	w.ttl, w.grant = e.TTL, e.Index
	return true
}

// LogOrder is the checker of the answers against the committed log, replayed
// by index with a model of its own: each grant is the effect of a command at
// the index that it names, which was appended after the request was sent;
// each refusal and each confirmed read is true of the log at some point
// between the newest entry known before it and its answer; what was said to be
// surely not applied, or refused, was not granted; and no takeover came before the TTL
// can have passed since the grant that it replaced. It trusts indexes and the
// log, so it can't see two logs that agree with nobody's answers, nor anything
// that holders do.
var LogOrder = Checker{
	Name:  "logorder",
	Sees:  "a response that the committed log does not explain, a cached response, an early takeover",
	Blind: "holders and data; a log that is itself wrong in the same way as the responses",
	Needs: history.TellsLog,
	Whole: true,
	check: checkLogOrder,
}

func checkLogOrder(h *history.History, f *Finding) {
	r := replay(h)
	f.Looked = len(r.commands)
	if f.Looked == 0 {
		return
	}
	known := newFrontier(h)
	ops := h.ByKey()
	for _, key := range keysOf(ops) {
		for _, op := range ops[key] {
			f.explain(r, known, key, op)
		}
	}
	f.appendedInTime(h)
	f.askedInTime(h, r)
	f.wrongDenials(h, r)
	if h.Terms.Timed {
		f.earlyTakeovers(h, r)
	}
}

// explain finds what in the log an answer is the effect of, or is true of.
func (f *Finding) explain(r *replayed, known *frontier, key string, op *history.Op) {
	s := step{ask: op.Invoke, answer: op.Complete, ok: op.Outcome == history.OK, call: op.Call, ret: op.Return}
	if op.Outcome == history.Info || !s.tells() {
		return
	}
	f.Looked++
	versions := r.at(key)
	if s.ok && s.ask.F != history.Get {
		f.explainEffect(versions, known, key, op, &s)
		return
	}
	low := known.before(op.Call)
	for _, v := range versions[from(versions, low+1)-1:] { // those before stood no more
		if v.explains(&s, max(r.floor, r.base)) {
			return
		}
	}
	f.violate(Violation{
		Rule: "answer", Claim: ClaimS, Key: key, From: op.Call, To: op.Return,
		Sentence: fmt.Sprintf("no committed state from index %d on explains the response: %s", low, &s),
	}, op.Complete, op.Invoke)
}

// from returns the first version of an index or a later one, after the first of
// all, which has none.
func from(versions []*version, index uint64) int {
	i, _ := slices.BinarySearchFunc(versions[1:], index, func(v *version, index uint64) int { return cmp.Compare(v.event.Index, index) })
	return i + 1
}

// explainEffect finds the command whose effect an answer tells.
func (f *Finding) explainEffect(versions []*version, known *frontier, key string, op *history.Op, s *step) {
	index, first := s.answer.Index, s.answer.Index
	if index == 0 {
		first = known.before(op.Call) + 1
	}
	var closest *version
	for _, v := range versions[from(versions, first):] {
		if index != 0 && v.event.Index != index {
			break
		}
		if !v.isCommandOf(s.ask) {
			continue
		}
		closest = v
		if v.applied && v.agrees(s) {
			return
		}
	}
	what := "has no such command there"
	var proof *history.Event
	if closest != nil {
		proof = closest.event
		what = fmt.Sprintf("has at index %d that command on %s, which makes it %s", proof.Index, closest.before.describe(), closest.describe())
		if !closest.applied {
			what = fmt.Sprintf("refuses it at index %d, where %s", proof.Index, closest.before.describe())
		}
	}
	f.violate(Violation{
		Rule: "answer", Claim: ClaimS, Key: key, From: op.Call, To: op.Return,
		Sentence: fmt.Sprintf("the committed log %s: %s, index %d", what, s, index),
	}, op.Complete, op.Invoke, proof)
}

func (v *version) isCommandOf(ask *history.Event) bool {
	e := v.event
	if e.F != ask.F || e.Owner != ask.Owner {
		return false
	}
	switch ask.F {
	case history.Acquire:
		return e.Req == ask.Req
	case history.Release:
		return e.Epoch == ask.Epoch && e.Req == ask.Req
	}
	return e.Epoch == ask.Epoch
}

// agrees reports whether a command's effect is what an answer tells.
func (v *version) agrees(s *step) bool {
	switch s.ask.F {
	case history.Acquire:
		return v.epoch == s.answer.Epoch && v.ttl == s.answer.TTL && v.forgotten == s.answer.Forgotten
	case history.Renew:
		return v.ttl == s.answer.TTL && v.forgotten == s.answer.Forgotten
	case history.Forget:
		return v.forgotten == s.answer.Forgotten
	}
	return true
}

// explains reports whether a refusal or a read is true of this version.
func (v *version) explains(s *step, floor uint64) bool {
	a, mine := s.answer, v.known && v.held && v.owner == s.ask.Owner && (s.ask.Epoch == v.epoch || s.ask.Epoch == 0 && s.ask.Req == v.req)
	if s.ask.F == history.Get || a.Err == history.Held {
		owner := a.Owner
		if a.Err == history.Held {
			owner = a.Holder
		}
		switch {
		case a.Err == history.Held && v.held && v.owner == s.ask.Owner && v.req == s.ask.Req:
			return false
		case !v.known:
			return !a.Held && a.Epoch >= v.epoch && a.Epoch <= floor
		}
		return a.Held == v.held && a.Epoch == v.epoch && (!v.held || owner == v.owner) && (s.ask.F != history.Get || a.Forgotten == v.forgotten)
	}
	if s.ask.F == history.Acquire {
		return v.known && !v.held && v.owner == s.ask.Owner && v.req == s.ask.Req
	}
	return !mine
}

func (w *row) describe() string {
	switch {
	case !w.known:
		return "no record"
	case !w.held:
		return fmt.Sprintf("free, epoch %d, forgotten %d", w.epoch, w.forgotten)
	}
	return fmt.Sprintf("held by %s (request %s), epoch %d, forgotten %d, ttl %v, grant index %d", w.owner, w.req, w.epoch, w.forgotten, w.ttl, w.grant)
}

// A frontier says which index was surely committed at an instant: the highest
// one that an answer had told by then.
type frontier struct {
	at    []time.Duration
	index []uint64
}

func newFrontier(h *history.History) *frontier {
	ops := answered(h)
	slices.SortFunc(ops, func(a, b *history.Op) int { return cmp.Compare(a.Return, b.Return) })
	k := &frontier{}
	var highest uint64
	for _, op := range ops {
		if op.Complete.Index > highest {
			highest = op.Complete.Index
			k.at, k.index = append(k.at, op.Return), append(k.index, highest)
		}
	}
	return k
}

// before returns the highest index told before an instant.
func (k *frontier) before(t time.Duration) uint64 {
	i, _ := slices.BinarySearch(k.at, t)
	if i == 0 {
		return 0
	}
	return k.index[i-1]
}

// answered returns the operations whose answer names a log entry.
func answered(h *history.History) []*history.Op {
	var ops []*history.Op
	for i := range h.Ops {
		if op := &h.Ops[i]; op.Outcome == history.OK && op.Complete.Index != 0 {
			ops = append(ops, op)
		}
	}
	return ops
}

// appendedInTime finds answers from entries that were appended before their
// request was sent. Entries are appended in the order of their indexes, each
// after the call that asked for it and before the answer that names it: so no
// answer comes before the call of any operation at the same or a lower index.
func (f *Finding) appendedInTime(h *history.History) {
	ops := answered(h)
	slices.SortStableFunc(ops, func(a, b *history.Op) int { return cmp.Compare(a.Complete.Index, b.Complete.Index) })
	var latest *history.Op // of the calls at the indexes so far
	for i := 0; i < len(ops); {
		next := i
		for ; next < len(ops) && ops[next].Complete.Index == ops[i].Complete.Index; next++ {
			if latest == nil || ops[next].Call > latest.Call {
				latest = ops[next]
			}
		}
		for ; i < next; i++ {
			if op := ops[i]; op.Return < latest.Call {
				f.violate(Violation{
					Rule: "cached", Claim: ClaimS, Key: latest.Invoke.Key, From: latest.Call, To: latest.Return,
					Sentence: fmt.Sprintf("the response to the %s of %s by %s names index %d, which was appended before the request was sent at %s: a response with index %d had arrived at %s",
						latest.Invoke.F, latest.Invoke.Key, latest.Invoke.Owner, latest.Complete.Index, at(latest.Call), op.Complete.Index, at(op.Return)),
				}, latest.Complete, latest.Invoke, op.Complete)
			}
		}
	}
}

// askedInTime finds the same where it is known when entries were stored first:
// then even if nobody had heard of the entry yet.
func (f *Finding) askedInTime(h *history.History, r *replayed) {
	stored := make(map[uint64]*history.Event)
	for _, v := range r.commands {
		if v.event.Stored > 0 && stored[v.event.Index] == nil {
			stored[v.event.Index] = v.event
		}
	}
	for _, op := range answered(h) {
		if e := stored[op.Complete.Index]; e != nil && e.Stored < op.Call {
			f.violate(Violation{
				Rule: "cached", Claim: ClaimS, Key: op.Invoke.Key, From: e.Stored, To: op.Return,
				Sentence: fmt.Sprintf("the response to the %s of %s by %s, which was sent at %s, names index %d, which a disk was storing at %s already",
					op.Invoke.F, op.Invoke.Key, op.Invoke.Owner, at(op.Call), e.Index, at(e.Stored)),
			}, op.Complete, op.Invoke, e)
		}
	}
}

// wrongDenials finds commands that took effect and that no try can have caused:
// all that were sent by the time at which the command was surely in the log were
// answered as refused, or as not applied, or there was none at all.
func (f *Finding) wrongDenials(h *history.History, r *replayed) {
	tries := make(map[commandID][]*history.Op)
	for i := range h.Ops {
		if op := &h.Ops[i]; op.Invoke.F != history.Renew {
			tries[idOf(op.Invoke)] = append(tries[idOf(op.Invoke)], op)
			if op.Invoke.Forget { // it makes two commands
				forget := idOf(op.Invoke)
				forget.f = history.Forget
				tries[forget] = append(tries[forget], op)
			}
		}
	}
	u := newUnknowns(h)
	asked := h.Terms.Tell(history.TellsOps) && h.Terms.Tell(history.TellsLog)
	for _, v := range r.commands {
		if v.event.F == history.Renew || !v.applied {
			continue // one that was refused had no effect
		}
		by := u.when(v.event.Index)
		var last *history.Op
		if list := tries[idOf(v.event)]; asked && (len(list) == 0 || list[0].Call > by) {
			f.violate(Violation{
				Rule: "unasked", Claim: ClaimS, Key: v.event.Key,
				Sentence: fmt.Sprintf("the log has at index %d a %s of %s by %s, which took effect by %s, before any client requested it",
					v.event.Index, v.event.F, v.event.Key, v.event.Owner, at(by)),
			}, v.event)
			continue
		}
		for _, op := range tries[idOf(v.event)] {
			if op.Call > by {
				break
			}
			last = op
			if op.Outcome != history.Fail {
				last = nil
				break
			}
		}
		if last == nil {
			continue
		}
		f.violate(Violation{
			Rule: "denied", Claim: ClaimS, Key: v.event.Key, From: last.Call, To: last.Return,
			Sentence: fmt.Sprintf("the %s of %s by %s (request %q, epoch %d) was refused at %s as %s, and no other attempt was sent by %s, when it had taken effect at index %d of the log",
				v.event.F, v.event.Key, v.event.Owner, v.event.Req, last.Invoke.Epoch, at(last.Return), last.Complete.Err, at(by), v.event.Index),
		}, last.Complete, v.event)
	}
}

// earlyTakeovers finds takeovers that were stored, or answered, before the TTL
// of the tenure which they ended can have passed on any node's clock.
func (f *Finding) earlyTakeovers(h *history.History, r *replayed) {
	ops := answered(h)
	byIndex := make(map[uint64][]*history.Op)
	indexes := make([]uint64, 0, len(ops))
	calls := make(map[uint64]time.Duration)
	slices.SortStableFunc(ops, func(a, b *history.Op) int { return cmp.Compare(a.Complete.Index, b.Complete.Index) })
	var latest time.Duration
	for _, op := range ops {
		latest = max(latest, op.Call)
		index := op.Complete.Index
		if len(byIndex[index]) == 0 {
			indexes = append(indexes, index)
		}
		byIndex[index] = append(byIndex[index], op)
		calls[index] = latest
	}
	for _, v := range r.commands {
		if v.event.F != history.Acquire || !v.applied || !v.before.held || v.epoch == v.before.epoch {
			continue
		}
		i, found := slices.BinarySearch(indexes, v.before.grant)
		if !found {
			i--
		}
		if i < 0 {
			continue
		}
		least := calls[indexes[i]] + time.Duration(float64(v.before.ttl)/h.Terms.Fastest())
		f.earlyTakeover(v, least, byIndex[v.event.Index])
	}
}

// earlyTakeover finds a takeover that was stored, or answered, before the least
// instant at which any node can have seen the tenure before it expire.
func (f *Finding) earlyTakeover(v *version, least time.Duration, answers []*history.Op) {
	by, proof := history.Never, v.event
	if v.event.Stored > 0 {
		by = v.event.Stored
	}
	for _, op := range answers {
		if op.Invoke.Key == v.event.Key && op.Invoke.Req == v.event.Req && op.Return < by {
			by, proof = op.Return, op.Complete
		}
	}
	if by >= least {
		return
	}
	f.violate(Violation{
		Rule: "early", Claim: ClaimA, Key: v.event.Key, From: by, To: least,
		Sentence: fmt.Sprintf("%s took %s over from %s (epoch %d, grant of index %d, ttl %v) by %s, but no node can have seen that expire before %s",
			v.owner, v.event.Key, v.before.owner, v.before.epoch, v.before.grant, v.before.ttl, at(by), at(least)),
		Amount: fmt.Sprintf("%v early", least-by),
	}, proof, v.event)
}

// Checksums is the checker of the replicas: at equal applied index all have
// the same checksum of their state, and at an index that both know to be
// committed two have the same entry. It can't see an error that all replicas
// make alike.
var Checksums = Checker{
	Name:  "checksums",
	Sees:  "nodes whose states or committed entries differ at the same index",
	Blind: "an error common to all nodes, indexes that only one node reported",
	Needs: history.TellsSums,
	Whole: true,
	check: checkChecksums,
}

func checkChecksums(h *history.History, f *Finding) {
	first := make(map[uint64]*history.Event)
	for i := range h.Events {
		e := &h.Events[i]
		if e.Kind != history.Sum {
			continue
		}
		f.Looked++
		had := first[e.Index]
		if had == nil {
			first[e.Index] = e
			continue
		}
		if had.Sum != e.Sum {
			f.violate(Violation{
				Rule: "diverged", Claim: ClaimS,
				Sentence: fmt.Sprintf("at index %d %s has %s (reported at %s), and %s has %s (reported at %s)",
					e.Index, had.Node, had.Sum, at(had.T), e.Node, e.Sum, at(e.T)),
			}, e, had)
		}
	}
}
