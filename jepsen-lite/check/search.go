package check

import (
	"cmp"
	"encoding/binary"
	"slices"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// A search looks for an order of one key's steps that agrees with real time and
// with the model. It goes depth first, as Wing and Gong's does, and comes to no
// place twice (Lowe). What is behind a place is one number, not a set that grows
// with the history, so that a step costs the same in the first minute of a run and in its
// last: what counts is how many steps are under way at once.
type search struct {
	must  []*step // the answered ones, by return
	maybe []*step // those of unknown outcome: each has taken effect once, or never
	open  [][]int // by the number of answers that are placed, the steps that can come next; those of maybe are numbered after must

	seen     map[place]struct{}
	found    bool
	gaveUp   bool
	furthest reached // the longest order that works
}

// A place is how far an order has come. Places that are equal have the same
// future.
type place struct {
	record record
	due    int    // the first in must that is not placed yet
	ahead  placed // those after it that are, and those of maybe that could be placed again
}

// reached is a place, and the steps that led there last.
type reached struct {
	place
	last [3]*step
}

func newSearch(steps []*step) *search {
	s := &search{seen: make(map[place]struct{})}
	for _, step := range steps {
		if step.answer != nil {
			s.must = append(s.must, step)
		} else {
			s.maybe = append(s.maybe, step)
		}
	}
	slices.SortStableFunc(s.must, func(a, b *step) int { return cmp.Compare(a.ret, b.ret) })
	// The search tries steps in the order of their numbers. Most steps of unknown outcome never
	// took effect, and a recent one is the likeliest to explain a response.
	slices.SortStableFunc(s.maybe, func(a, b *step) int { return cmp.Compare(b.call, a.call) })
	s.findOpen()
	return s
}

func (s *search) step(i int) *step {
	if i < len(s.must) {
		return s.must[i]
	}
	return s.maybe[i-len(s.must)]
}

// findOpen finds for each answer the steps that can come before it when all
// earlier answers are placed: they were called before it was there, and had not
// ended before a step that is placed was called.
func (s *search) findOpen() {
	calls := make([]int, len(s.must)+len(s.maybe))
	for i := range calls {
		calls[i] = i
	}
	slices.SortStableFunc(calls, func(a, b int) int { return cmp.Compare(s.step(a).call, s.step(b).call) })
	var open []int
	latest := time.Duration(0)
	for due, next := range s.must {
		for len(calls) > 0 && s.step(calls[0]).call <= next.ret {
			open, calls = append(open, calls[0]), calls[1:]
		}
		open = slices.DeleteFunc(open, func(i int) bool { return i < due || s.step(i).ret < latest })
		s.open = append(s.open, slices.Sorted(slices.Values(open)))
		latest = max(latest, next.call)
	}
}

// budget is the number of places after which the search gives up. A valid history
// takes hardly more than one a step.
func (s *search) budget() int { return 200_000 + 20*len(s.must) }

func (s *search) run() {
	stack := []reached{{}}
	for len(stack) > 0 {
		at := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		if _, seen := s.seen[at.place]; seen {
			continue
		}
		s.seen[at.place] = struct{}{}
		if at.due >= s.furthest.due {
			s.furthest = at
		}
		if s.found = at.due == len(s.must); s.found {
			return
		}
		if s.gaveUp = len(s.seen) > s.budget(); s.gaveUp {
			return
		}
		stack = s.push(stack, at)
	}
}

// push adds the places that can be reached by one step more, the likeliest last.
func (s *search) push(stack []reached, at reached) []reached {
	from := len(stack)
	for _, i := range s.open[at.due] {
		if at.ahead.has(i) {
			continue
		}
		taken := s.step(i)
		for _, r := range at.record.next(taken) {
			if taken.answer == nil && r == at.record {
				continue // as if it had never taken effect
			}
			next := reached{s.place(at.place, i, r), [3]*step{taken, at.last[0], at.last[1]}}
			if taken.looks() && r == at.record {
				// It changes nothing, now or later, so that no order needs it later.
				return append(stack[:from], next)
			}
			stack = append(stack, next)
		}
	}
	slices.Reverse(stack[from:])
	return stack
}

// looks reports whether the step is one that only looks at the record: its
// answer can narrow down what that is, and never change it.
func (s *step) looks() bool { return s.answer != nil && (!s.ok || s.ask.F == history.Get) }

// place returns where step i leads to.
func (s *search) place(from place, i int, r record) place {
	to := place{record: r, due: from.due, ahead: from.ahead.with(i)}
	for to.due < len(s.must) && to.ahead.has(to.due) {
		to.due++
	}
	to.ahead = to.ahead.without(func(i int) bool { return i < to.due || s.step(i).ret < r.low })
	return to
}

// placed is a set of numbers of steps, four bytes each, rising: a string, so that
// it can be compared.
type placed string

func (p placed) at(k int) int { return int(binary.BigEndian.Uint32([]byte(p[4*k : 4*k+4]))) }

func (p placed) has(i int) bool {
	for k := range len(p) / 4 {
		if p.at(k) == i {
			return true
		}
	}
	return false
}

func (p placed) with(i int) placed {
	k := 0
	for k < len(p)/4 && p.at(k) < i {
		k++
	}
	return p[:4*k] + placed(binary.BigEndian.AppendUint32(nil, uint32(i))) + p[4*k:]
}

func (p placed) without(gone func(i int) bool) placed {
	var left strings.Builder
	for k := range len(p) / 4 {
		if !gone(p.at(k)) {
			left.WriteString(string(p[4*k : 4*k+4]))
		}
	}
	return placed(left.String())
}
