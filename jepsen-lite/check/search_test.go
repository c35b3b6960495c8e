package check

import (
	"fmt"
	"hash/maphash"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"pgregory.net/rapid"

	"example.com/tenure/jepsen-lite/history"
)

// The search and Porcupine come to one verdict, on histories of which about half
// can be explained.
func TestSearchAgreesWithPorcupine(t *testing.T) {
	if testing.Short() {
		t.Skip("slow; run without -short")
	}
	verdicts := make(map[bool]int)
	rapid.Check(t, func(t *rapid.T) {
		steps := drawSteps(t)
		var ops []porcupine.Operation
		for i, s := range steps {
			ops = append(ops, porcupine.Operation{ClientId: i, Input: s, Call: int64(s.call), Return: int64(s.ret)})
		}
		want := porcupine.CheckOperations(porcupineModel(), ops)
		s := newSearch(steps)
		s.run()
		if s.gaveUp || s.found != want {
			t.Fatalf("found %v (gave up %v), and Porcupine says %v of %v", s.found, s.gaveUp, want, steps)
		}
		verdicts[want]++
	})
	t.Log(verdicts)
	if verdicts[true] == 0 || verdicts[false] == 0 {
		t.Errorf("only one verdict was ever wanted: %v", verdicts)
	}
}

// An outage leaves requests without a response, which can take effect at any later time. Of these,
// only a later release is needed to explain the responses.
func TestSearchIsNotMisledByOldUnknownOutcomes(t *testing.T) {
	var steps []*step
	var now time.Duration
	add := func(ask history.Event, answer *history.Event) {
		now += time.Millisecond
		s := &step{ask: &ask, answer: answer, ok: answer != nil, call: now, ret: history.Never, rate: 1}
		if s.ok {
			s.ret = now
		}
		steps = append(steps, s)
	}
	for i := range 12 {
		add(history.Event{F: history.Acquire, Owner: "r1", Req: fmt.Sprint(i), TTL: time.Second}, nil)
		add(history.Event{F: history.Release, Owner: "r1", Req: fmt.Sprint(i)}, nil)
	}
	for epoch := uint64(1); epoch <= 100; epoch++ {
		grant := &history.Event{Epoch: epoch, Forgotten: epoch - 1, TTL: time.Second}
		add(history.Event{F: history.Acquire, Owner: "r2", Req: fmt.Sprint(epoch), TTL: time.Second}, grant)
		released := &history.Event{Epoch: epoch, Forgotten: epoch}
		if epoch == 50 {
			released = nil
		}
		add(history.Event{F: history.Release, Owner: "r2", Epoch: epoch, Forget: true}, released)
	}
	s := newSearch(steps)
	s.run()
	if !s.found || len(s.seen) > 2*len(steps) {
		t.Errorf("found %v after %d states, for %d steps", s.found, len(s.seen), len(steps))
	}
}

func porcupineModel() porcupine.Model {
	seed := maphash.MakeSeed()
	m := porcupine.NondeterministicModel{
		Init: func() []any { return []any{record{}} },
		Step: func(state, input, _ any) (out []any) {
			if input.(*step).answer == nil {
				out = append(out, state)
			}
			for _, r := range state.(record).next(input.(*step)) {
				out = append(out, r)
			}
			return out
		},
		Hash: func(state any) uint64 { return maphash.Comparable(seed, state.(record)) },
	}
	return m.ToModel()
}

// drawSteps draws what a store answered one after the other, and lets the calls
// overlap. Here and there an answer is lost, or wrong.
func drawSteps(t *rapid.T) []*step {
	draw := func(n int, label string) int { return rapid.IntRange(0, n-1).Draw(t, label) }
	var steps []*step
	var r record
	for i := range rapid.IntRange(2, 12).Draw(t, "steps") {
		now := time.Duration(i+1) * 10
		s := &step{
			ask: &history.Event{
				F:     []string{history.Acquire, history.Acquire, history.Renew, history.Release, history.Forget, history.Get}[draw(6, "f")],
				Owner: fmt.Sprintf("r%d", draw(2, "owner")), Req: fmt.Sprint(draw(3, "request")), TTL: time.Duration(10 * (1 + draw(2, "ttl"))),
			},
			call: now - time.Duration(draw(25, "before")), ret: now + time.Duration(draw(25, "after")), rate: 1,
		}
		if s.ask.F == history.Acquire {
			s.ask.Forget = draw(3, "one-off") == 0
		} else {
			s.ask.Epoch = max(1, r.epoch-uint64(draw(2, "stale")))
		}
		if s.ask.F == history.Release {
			s.ask.Forget = draw(2, "forget") == 0
		}
		wrong := draw(12, "wrong") == 0
		for _, answer := range answersOf(s.ask, &r) {
			s.answer, s.ok = answer, answer.Err == ""
			if after := r.next(s); len(after) > 0 || wrong {
				if len(after) > 0 {
					r = after[0]
				}
				break
			}
			s.answer = nil
		}
		if s.answer == nil || draw(8, "lost") == 0 {
			s.answer, s.ok = nil, false
			if draw(2, "endless") == 0 {
				s.ret = history.Never
			}
		}
		steps = append(steps, s)
	}
	return steps
}

// answersOf returns answers of which one fits, if any does.
func answersOf(ask *history.Event, r *record) []*history.Event {
	var out []*history.Event
	for _, epoch := range []uint64{r.epoch, r.epoch + 1} {
		for _, forgotten := range []uint64{r.forgotten, r.epoch} {
			for _, ttl := range []time.Duration{ask.TTL, max(ask.TTL, r.ttl)} {
				out = append(out, &history.Event{Owner: r.owner, Epoch: epoch, Forgotten: forgotten, TTL: ttl, Held: r.held})
			}
		}
	}
	return append(out,
		&history.Event{Err: history.Held, Holder: r.owner, Epoch: r.epoch, Held: r.held},
		&history.Event{Err: history.Lost})
}
