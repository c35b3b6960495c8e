package leader

import (
	"fmt"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/invalid"
	"example.com/tenure/internal/machine"
)

var errQueuesFull = &tenure.UnavailableError{Reason: fmt.Sprintf("the queues of the leader hold %d waiters already", MaxWaiting)}

// errStands is for one who does not wait, or not any more, while another request
// under the same id does.
var errStands = &tenure.UnavailableError{MaybeApplied: true, Reason: "an acquire under this id still waits in a queue: try again, or wait, under the same id"}

// errGivenUp is for one who waits under an id that was released meanwhile.
var errGivenUp = &tenure.UnavailableError{Reason: "this request id was released while it waited"}

// settle gives out what became of an entry.
func (s *Sequencer) settle(e *entry, o Outcome) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o.Applied == nil || len(o.Applied.Results) != len(e.commands) {
		s.settleUnknown(e, o)
		return
	}
	for i := 0; i < len(e.commands); {
		if req := s.renewedWhole(e, i, o.Applied.Results); req != nil {
			i += len(req.Commands)
			req.AllRenewed = true
			req.finish(o.Applied.Index, nil)
			continue
		}
		s.settleOne(e.sources[i], &e.commands[i], &o.Applied.Results[i])
		i++
	}
	for _, r := range e.refused {
		r.of.req.answer(r.of.item, tenure.Result{Err: heldNow(r.held)})
	}
	for _, req := range e.reads {
		req.finish(o.Applied.Index, nil)
	}
	o.Applied.Recycle()
}

// renewedWhole returns the brief request that starts at a command of the entry, if all of its
// commands are consecutive and were renewed as they asked. Otherwise it returns nil.
func (s *Sequencer) renewedWhole(e *entry, start int, results []fsm.Result) *Request {
	req := e.sources[start].req
	if req == nil || !req.Brief || e.sources[start].item != 0 || start+len(req.Commands) > len(e.commands) {
		return nil
	}
	for i := start; i < start+len(req.Commands); i++ {
		c, r := &e.commands[i], &results[i]
		if e.sources[i].req != req || r.Kind != fsm.Renew || r.Code != fsm.Renewed || r.TTL != c.TTL || r.Record.Epoch != c.Epoch || s.outlastsHorizon(c, r.TTL) {
			return nil
		}
	}
	return req
}

func (s *Sequencer) settleOne(from source, c *fsm.Command, r *fsm.Result) {
	switch {
	case from.waiter != nil:
		s.settleWaiter(from.waiter, s.result(c, r), r.Code == fsm.Held) // whose takeover lost to a renewal
	case from.req != nil:
		from.req.answer(from.item, s.result(c, r))
	}
	if c.Kind == fsm.Release && (r.Code == fsm.Released || r.Code == fsm.Granted) {
		s.queues.wakeKey(c.Key) // also where a successor has it: its TTL may be shorter
	}
	if c.Kind == fsm.Release && r.Code == fsm.Granted {
		s.collect(acquireID{c.Key, c.Successor, c.RequestID})
	}
}

// collect takes a successor out of the queue, where it waits for the hand-over that
// was just applied: its acquire is proposed now, as any repeat is.
func (s *Sequencer) collect(id acquireID) {
	w := s.queues.byID[id]
	if w == nil || w.inFlight {
		return
	}
	for _, attempt := range w.attempts {
		s.queues.schedule.drop(attempt.end)
		delete(attempt.req.attempts, attempt.item)
		attempt.req.proposed[attempt.item] = true // what it asks for stands already
		s.acquires = append(s.acquires, item{attempt.req, attempt.item})
		s.queued++
	}
	s.queues.remove(w)
}

// settleWaiter answers a waiter at the head of its queue, unless it is to stay the
// head and somebody still waits.
func (s *Sequencer) settleWaiter(w *waiter, result tenure.Result, stays bool) {
	w.inFlight = false
	if stays && len(w.attempts) > 0 {
		s.queues.wake(w.queue)
		return
	}
	for _, attempt := range w.attempts {
		s.queues.schedule.drop(attempt.end)
		attempt.req.answer(attempt.item, result)
	}
	s.queues.remove(w)
}

// settleUnknown answers for an entry without results. Waiters stay in their
// queues if they surely were not proposed; if the leadership is over, close
// answers them.
func (s *Sequencer) settleUnknown(e *entry, o Outcome) {
	err := &tenure.UnavailableError{MaybeApplied: o.MaybeApplied || o.Err == nil, Reason: "the leader could not commit it", Err: o.Err}
	for i := range e.commands {
		from, c := e.sources[i], &e.commands[i]
		switch {
		case from.waiter != nil:
			s.settleWaiter(from.waiter, unavailable(c, err), !err.MaybeApplied)
		case from.req != nil:
			from.req.answer(from.item, unavailable(c, err))
		}
	}
	// These were not proposed: an entry only confirms them.
	unproposed := &tenure.UnavailableError{Reason: err.Reason, Err: err.Err}
	for _, r := range e.refused {
		r.of.req.answer(r.of.item, unavailable(r.of.req.command(r.of.item), unproposed))
	}
	for _, req := range e.reads {
		req.finish(0, unproposed)
	}
}

// result turns the state machine's answer into the vocabulary's.
func (s *Sequencer) result(c *fsm.Command, r *fsm.Result) tenure.Result {
	if (r.Code == fsm.Granted || r.Code == fsm.Renewed) && s.outlastsHorizon(c, r.TTL) {
		return unavailable(c, errNotConfirmed)
	}
	switch r.Code {
	case fsm.Renewed:
		renewed := r.Record // without what the command knows
		renewed.Key, renewed.Owner = c.Key, c.Owner
		return tenure.Result{Grant: tenure.Grant{Record: renewed, TTL: r.TTL, Index: r.GrantIndex}}
	case fsm.Changed:
		return tenure.Result{}
	case fsm.Granted, c.Kind.Done():
		return tenure.Result{Grant: tenure.Grant{Record: r.Record, TTL: r.TTL, Index: r.GrantIndex}}
	case fsm.Held:
		return tenure.Result{Err: s.held(r)}
	case fsm.Lost:
		return tenure.Result{Err: s.lost(c, r)}
	default:
		return tenure.Result{Err: s.invalid(c, r)}
	}
}

// invalid says what the state machine found malformed: what the boundary could
// not know, since it depends on the cluster.
func (s *Sequencer) invalid(c *fsm.Command, r *fsm.Result) error {
	_, largest := s.cfg.Machine.Cluster()
	if c.Kind == fsm.Acquire || c.Kind == fsm.Renew {
		if err, ok := tenure.ValidateTTL(c.TTL, largest).(*tenure.InvalidError); ok {
			err.Key = c.Key
			return invalid.ExplainTTL(err, c.TTL)
		}
	}
	if c.Kind == fsm.Cluster {
		return &tenure.InvalidError{Field: "change of the cluster", Value: "(" + r.Reason + ")", Bound: "a change that the cluster accepts"}
	}
	return &tenure.InvalidError{Key: c.Key, Field: "command", Value: "(" + r.Reason + ")", Bound: "a command that the cluster accepts"}
}

// held tells of the tenure that refused an acquire, and how long it has left as
// this leader judges. Where a restore marker did, no owner is known.
func (s *Sequencer) held(r *fsm.Result) error {
	j := s.judge(r.Record.Key)
	switch {
	case j.Record.Epoch != r.Record.Epoch:
		return &tenure.HeldError{Record: r.Record, Remaining: r.TTL}
	case r.Record.Owner != "" && !j.Record.Held: // released later in the same entry
		return &tenure.HeldError{Record: r.Record}
	}
	return heldNow(j)
}

func heldNow(j machine.Judgement) error {
	return &tenure.HeldError{Record: j.Record, Remaining: j.Remaining}
}

func (s *Sequencer) lost(c *fsm.Command, r *fsm.Result) error {
	now := r.Record
	if now.Key == "" {
		now = s.cfg.Machine.Judge(c.Key).Record
	}
	return &tenure.LostError{Key: c.Key, Owner: c.Owner, Epoch: c.Epoch, RequestID: c.RequestID, Record: now}
}

// unavailable is err for one command.
func unavailable(c *fsm.Command, err *tenure.UnavailableError) tenure.Result {
	of := *err
	of.Key = c.Key
	return tenure.Result{Err: &of}
}
