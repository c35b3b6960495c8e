package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// A record is what the store knows of one key, as the sequential model of it
// has it. It is comparable: two records that are equal have the same future.
type record struct {
	held       bool
	owner, req string // of the present or the last tenure
	epoch      uint64
	forgotten  uint64
	// Both may be no more than lower bounds: the grant of a key that was
	// dropped starts above the cluster's floor, and if it was never answered
	// nobody knows where that was.
	looseEpoch, looseForgotten bool
	ttl                        time.Duration
	oneOff                     bool // the record goes with the tenure

	// low is the least instant at which what was linearized so far can have
	// taken place, logged the same for log entries alone: a node counts from
	// the instant at which it stored an entry, and that may be before a read
	// which does not see the entry yet.
	low, logged time.Duration
	// expires is the least instant at which any node can have seen the tenure
	// expire.
	expires time.Duration
}

// A step is an operation on one key, as the model takes it.
type step struct {
	ask    *history.Event
	answer *history.Event // nil if the outcome is unknown
	ok     bool           // applied; else refused
	call   time.Duration
	ret    time.Duration
	rate   float64 // of the fastest node's clock; 0 switches time off
}

// dropped reports whether the record may be gone: released, with nothing left
// that was not forgotten. Its key then starts above the cluster's floor, which
// may be far higher.
func (r *record) dropped() bool {
	return !r.held && (r.forgotten == r.epoch || r.looseEpoch || r.looseForgotten)
}

// is reports whether the record's tenure is the one that an ask names.
func (r *record) is(e *history.Event) bool {
	if !r.held || r.owner != e.Owner {
		return false
	}
	if e.Epoch == 0 {
		return r.req == e.Req
	}
	return e.Epoch == r.epoch || r.looseEpoch && e.Epoch > r.epoch
}

// next returns the records that can stand after the step took effect, none if
// that is impossible here. A step of unknown outcome may also never take effect.
func (r record) next(s *step) []record {
	after := r.nextOf(s)
	if r.held && r.oneOff && (s.rate == 0 || s.ret >= r.expires) {
		// It may have ended by itself meanwhile.
		r.low, r.logged = max(r.low, r.expires), max(r.logged, r.expires)
		after = append(after, r.released().nextOf(s)...)
	}
	return after
}

// released returns the record after the end of its tenure.
func (r record) released() record {
	if r.oneOff { // the record is gone, and what the cluster then says of the key is its floor
		r.looseEpoch, r.looseForgotten = true, true
	}
	r.held, r.oneOff, r.ttl, r.expires = false, false, 0, 0
	return r
}

func (r record) nextOf(s *step) []record {
	r.low = max(r.low, s.call)
	if s.ret < r.low {
		return nil
	}
	switch {
	case s.ok && s.ask.F == history.Get:
		return r.read(s)
	case s.ok || s.answer == nil:
		return r.applied(s)
	}
	return r.refused(s)
}

// applied returns the records after a command that took effect.
func (r record) applied(s *step) []record {
	r.logged = max(r.logged, s.call)
	if s.ask.F == history.Acquire {
		return r.acquire(s)
	}
	if !r.is(s.ask) {
		return nil
	}
	if s.ask.Epoch != 0 {
		r.epoch, r.looseEpoch = s.ask.Epoch, false
	}
	switch s.ask.F {
	case history.Renew:
		return r.extend(s)
	case history.Release:
		if s.ask.Forget && s.ask.Epoch != 0 {
			r.forget()
		}
		oneOff := r.oneOff // a successor inherits it
		r = r.released()
		if s.ask.Next != "" {
			next := *s.ask
			next.Owner, next.Forget = next.Next, oneOff
			return r.grant(&step{ask: &next, call: s.call, ret: s.ret, rate: s.rate})
		}
	case history.Forget:
		if s.answer != nil && s.answer.Forgotten != r.epoch {
			return nil
		}
		r.forget()
	}
	return []record{r}
}

func (r *record) forget() { r.forgotten, r.looseForgotten = r.epoch, r.looseEpoch }

func (r record) acquire(s *step) []record {
	if r.held && r.owner == s.ask.Owner && r.req == s.ask.Req {
		if s.answer != nil && !r.settle(s.answer.Epoch) {
			return nil
		}
		return r.extend(s)
	}
	if !r.held && r.owner == s.ask.Owner && r.req == s.ask.Req && !r.dropped() {
		return nil // a late duplicate
	}
	if r.held {
		if s.rate > 0 {
			if s.ret < r.expires {
				return nil
			}
			r.low, r.logged = max(r.low, r.expires), max(r.logged, r.expires)
		}
	}
	return r.grant(s)
}

// grant begins a new tenure.
func (r record) grant(s *step) []record {
	anyHigher := r.dropped() || r.looseEpoch
	if s.answer == nil {
		r.epoch++
		r.looseEpoch, r.looseForgotten = anyHigher, anyHigher || r.looseForgotten
	} else {
		if s.answer.Epoch <= r.epoch || s.answer.Epoch > r.epoch+1 && !anyHigher || s.answer.Forgotten >= s.answer.Epoch {
			return nil
		}
		r.epoch, r.looseEpoch, r.looseForgotten = s.answer.Epoch, false, anyHigher || r.looseForgotten
	}
	r.held, r.owner, r.req, r.oneOff = true, s.ask.Owner, s.ask.Req, s.ask.Forget
	r.ttl, r.expires = 0, 0
	return r.extend(s)
}

// extend moves the expiry, which never goes back within a tenure.
func (r record) extend(s *step) []record {
	r.ttl = max(r.ttl, s.ask.TTL)
	if s.answer != nil {
		if s.answer.TTL != r.ttl || !r.settleForgotten(s.answer.Forgotten) {
			return nil
		}
	}
	if s.rate > 0 {
		r.expires = max(r.expires, r.logged+time.Duration(float64(r.ttl)/s.rate))
	}
	return []record{r}
}

// settle takes the epoch that an answer tells, and reports whether it can be.
func (r *record) settle(epoch uint64) bool {
	if epoch != r.epoch && (!r.looseEpoch || epoch < r.epoch) {
		return false
	}
	r.epoch, r.looseEpoch = epoch, false
	return true
}

// settleForgotten takes the forgotten epoch that an answer tells, and reports
// whether it can be.
func (r *record) settleForgotten(epoch uint64) bool {
	if epoch != r.forgotten && (!r.looseForgotten || epoch < r.forgotten) {
		return false
	}
	r.forgotten, r.looseForgotten = epoch, false
	return true
}

// refused returns the record if the refusal is right.
func (r record) refused(s *step) []record {
	right := false
	switch {
	case s.answer.Err == history.Held:
		right = s.ask.F == history.Acquire && !(r.held && r.owner == s.ask.Owner && r.req == s.ask.Req) && r.tells(s.answer, s.answer.Holder)
	case s.ask.F == history.Acquire:
		right = !r.held && r.owner == s.ask.Owner && r.req == s.ask.Req
	default:
		right = !r.is(s.ask) || r.looseEpoch
	}
	if !right {
		return nil
	}
	return []record{r}
}

// read returns the record if that is what a confirmed read told.
func (r record) read(s *step) []record {
	gone := r.dropped() // then the cluster's floor is told
	if !r.tells(s.answer, s.answer.Owner) || s.answer.Forgotten < r.forgotten || !gone && !r.settleForgotten(s.answer.Forgotten) {
		return nil
	}
	if s.answer.Expired && r.held && s.rate > 0 {
		if s.ret < r.expires {
			return nil
		}
		r.low = max(r.low, r.expires)
	}
	return []record{r}
}

// tells reports whether an answer's record can be this one, and settles the
// epoch if it was loose.
func (r *record) tells(e *history.Event, owner string) bool {
	if e.Held != r.held {
		return false
	}
	if !r.held && r.dropped() {
		return e.Epoch >= r.epoch
	}
	return r.settle(e.Epoch) && (!r.held || owner == r.owner)
}

// String describes the record for people.
func (r record) String() string {
	state := "free"
	if r.held {
		state = fmt.Sprintf("held by %s (request %s)", r.owner, r.req)
		if r.expires > 0 {
			state += fmt.Sprintf(", not expired before %s", at(r.expires))
		}
	}
	least := ""
	if r.looseEpoch {
		least = "at least "
	}
	return fmt.Sprintf("%s, epoch %s%d, forgotten %d, not before %s", state, least, r.epoch, r.forgotten, at(r.low))
}

// Operations of unknown outcome are what makes the search for an order
// expensive: each may come anywhere after its call, or nowhere. Most of them
// can be narrowed down without changing what is possible.

// sameTTL reports whether all that was asked for on a key has one TTL. Then a
// renewal of unknown outcome can be left out: it allows nothing that would not
// be allowed without it.
func sameTTL(ops []*history.Op) bool {
	var ttl time.Duration
	for _, op := range ops {
		if op.Invoke.TTL != 0 && ttl != 0 && op.Invoke.TTL != ttl {
			return false
		}
		ttl = max(ttl, op.Invoke.TTL)
	}
	return true
}

// A commandID is what tells commands of the log apart that different calls may
// have caused. Tries of one call share it.
type commandID struct {
	f, key, owner, req string
	epoch              uint64
}

func idOf(e *history.Event) commandID {
	id := commandID{f: e.F, key: e.Key, owner: e.Owner, epoch: e.Epoch, req: e.Req}
	if e.F == history.Acquire {
		id.epoch = 0
	}
	return id
}

// unknowns knows which commands are in the log, and by when.
type unknowns struct {
	logged bool                 // there is a log
	last   map[commandID]uint64 // the highest index of each command
	grants map[string][]ghost   // by key: acquires that took effect and whose answer never came
	index  []uint64             // rising
	by     []time.Duration      // when all entries up to index are surely in the log
}

func newUnknowns(h *history.History) *unknowns {
	u := &unknowns{last: make(map[commandID]uint64), grants: make(map[string][]ghost)}
	r := replay(h) // which also names the commands that have only a number
	for i := range h.Events {
		if e := &h.Events[i]; e.Kind == history.Log {
			u.logged = true
			u.last[idOf(e)] = max(u.last[idOf(e)], e.Index)
		}
	}
	ops := answered(h)
	slices.SortFunc(ops, func(a, b *history.Op) int { return cmp.Compare(b.Complete.Index, a.Complete.Index) })
	earliest := history.Never // of the answers that name this index or a higher one
	for _, op := range ops {
		earliest = min(earliest, op.Return)
		u.index, u.by = append(u.index, op.Complete.Index), append(u.by, earliest)
	}
	slices.Reverse(u.index)
	slices.Reverse(u.by)
	u.findGhosts(h, r)
	return u
}

// A ghost is an acquire that the log granted, or whose TTL it took, and no
// answer tells of. One call
// sends its command again until it has an answer, so that it can be granted
// twice: if the first answer was lost, and its tenure was over by the time of
// the second. A renewal can so have raised the TTL of a tenure that was over when
// it was answered.
type ghost struct {
	try   *history.Op // the first of its id
	index uint64
	ttl   time.Duration // that this one asked for
}

func (u *unknowns) findGhosts(h *history.History, r *replayed) {
	first := make(map[commandID]*history.Op)
	told := make(map[commandID]map[uint64]bool)
	type renewal struct {
		id  commandID
		ttl time.Duration
	}
	lost := make(map[renewal]*history.Op)
	for i := range h.Ops {
		op := &h.Ops[i]
		if op.Invoke.F == history.Renew && op.Outcome == history.Fail && op.Complete.Err == history.Lost {
			if id := (renewal{idOf(op.Invoke), op.Invoke.TTL}); lost[id] == nil {
				lost[id] = op
			}
		}
		if op.Invoke.F != history.Acquire {
			continue
		}
		id := idOf(op.Invoke)
		if first[id] == nil {
			first[id], told[id] = op, make(map[uint64]bool)
		}
		if op.Outcome == history.OK {
			told[id][op.Complete.Index] = true
		}
	}
	for _, v := range r.commands {
		// A repeat within the tenure only extends it, which allows nothing
		// unless it raises the TTL that later answers tell.
		raises := v.applied && v.event.F == history.Acquire && v.ttl > v.before.ttl
		if id := idOf(v.event); (v.grants() || raises) && first[id] != nil && !told[id][v.event.Index] {
			u.grants[id.key] = append(u.grants[id.key], ghost{first[id], v.event.Index, v.event.TTL})
		} else if try := lost[renewal{id, v.event.TTL}]; try != nil && v.event.F == history.Renew && v.applied && v.ttl > v.before.ttl {
			u.grants[id.key] = append(u.grants[id.key], ghost{try, v.event.Index, v.event.TTL})
		}
	}
}

// ghosts returns the steps of a key that nobody was told of.
func (u *unknowns) ghosts(key string, rate float64) []*step {
	var out []*step
	for _, g := range u.grants[key] {
		ask := *g.try.Invoke
		ask.TTL = g.ttl
		out = append(out, &step{ask: &ask, call: g.try.Call, ret: max(g.try.Call, u.when(g.index)), rate: rate})
	}
	return out
}

// mayBeTwo reports whether, for all that is known without a log, a call may
// have taken effect before the try that was answered: it took so long that a
// first tenure can have expired, or the answer says that its tenure is over.
func (u *unknowns) mayBeTwo(s *step) bool {
	if u.logged || s.ask.F != history.Acquire || s.answer == nil {
		return false
	}
	return s.answer.Err == history.Lost || s.ok && s.ret-s.call > time.Duration(float64(s.ask.TTL)/max(1, s.rate))
}

// bound gives a step of unknown outcome the latest instant at which it can
// have taken place, and reports whether it can have taken place at all.
func (u *unknowns) bound(s *step) bool {
	switch {
	case !u.logged:
		return true
	case s.ask.F == history.Acquire:
		return false // its effects are among the ghosts
	}
	index, there := u.last[idOf(s.ask)]
	if !there {
		return false
	}
	// A stale command may be in the log from an earlier try.
	s.ret = max(s.call, u.when(index))
	return true
}

// when returns the instant by which an index was surely in the log, and
// applied.
func (u *unknowns) when(index uint64) time.Duration {
	if i, _ := slices.BinarySearch(u.index, index); i < len(u.by) {
		return u.by[i]
	}
	return history.Never
}
