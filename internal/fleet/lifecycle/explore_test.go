package lifecycle

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"

	"example.com/tenure/internal/longtest"
)

var depth = flag.Int("disturbances", longtest.Draws(3, 2), "the most disturbances in an interleaving")

// A search visits every world that can follow a first one.
type search struct {
	index  map[world]int32
	nodes  []node
	broken map[rule]int32 // the first node that breaks each rule
}

type node struct {
	world
	parent  int32
	action  *action
	at      id
	sources []int32 // the nodes from which progress leads here
}

// explore finds all worlds with no disturbance, then all with one, and so on up to depth.
func explore(first world, depth int) *search {
	s := &search{index: map[world]int32{first: 0}, nodes: []node{{world: first}}, broken: make(map[rule]int32)}
	for level := int32(0); depth >= 0; depth-- {
		for n := level; int(n) < len(s.nodes); n++ {
			s.expand(n, progress, func(next *node) { next.sources = append(next.sources, n) })
		}
		for end := int32(len(s.nodes)); level < end && depth > 0; level++ {
			s.expand(level, disturbances, func(*node) {})
		}
	}
	s.checkRest()
	return s
}

// expand applies each action at each replica.
func (s *search) expand(from int32, actions []action, found func(*node)) {
	w := s.nodes[from].world
	if w.broken != 0 {
		s.note(w.broken, from)
		return
	}
	next := new(world)
	for a := range actions {
		for at := id(1); at <= 2; at++ {
			if *next = w; !next.apply(actions[a], at) || *next == w {
				continue
			}
			n, known := s.index[*next]
			if !known {
				n = int32(len(s.nodes))
				s.index[*next], s.nodes = n, append(s.nodes, node{world: *next, parent: from, action: &actions[a], at: at})
			}
			found(&s.nodes[n])
		}
	}
}

func (s *search) note(r rule, n int32) {
	if _, known := s.broken[r]; !known {
		s.broken[r] = n
	}
}

// checkRest checks that progress alone can bring every world to rest.
func (s *search) checkRest() {
	var pending []int32
	for n := range s.nodes {
		if w := &s.nodes[n].world; w.rests() || w.broken != 0 {
			pending = append(pending, int32(n))
		}
	}
	rests := make([]bool, len(s.nodes))
	for len(pending) > 0 {
		n := pending[len(pending)-1]
		pending = pending[:len(pending)-1]
		if !rests[n] {
			rests[n], pending = true, append(pending, s.nodes[n].sources...)
		}
	}
	if n := slices.Index(rests, false); n >= 0 {
		s.note(staysStuck, int32(n))
	}
}

// trace describes the way to a node.
func (s *search) trace(n int32) string {
	var lines []string
	for ; n > 0; n = s.nodes[n].parent {
		to := &s.nodes[n]
		what, r := to.action.name, to.replicas[to.at]
		if to.action == &progress[0] {
			what = fmt.Sprint("completes ", s.nodes[to.parent].replicas[to.at].effect)
		}
		lines = append(lines, fmt.Sprintf("r%d %s: %v", to.at, what, r.Phase))
	}
	slices.Reverse(lines)
	return strings.Join(lines, "\n")
}

// served returns a world in which one replica serves the tenant.
func served(at id, onDemand bool) world {
	w := world{keys: keys{epoch: 1, owner: at}, onDemand: onDemand}
	w.replicas[at] = replica{Tenant: Tenant{Phase: Serving, Epoch: 1}, open: true, used: true, asked: true}
	w.replicas[1].table, w.replicas[2].table = w.keys, w.keys
	return w
}

// TestInterleavings explores every order in which two replicas, their watches and their
// callers can act, with a limited number of disturbances.
func TestInterleavings(t *testing.T) {
	for name, c := range map[string]struct {
		first world
		depth int
	}{
		"listed":           {served(1, false), *depth - 1},
		"asleep":           {world{onDemand: true}, *depth - 1},
		"at its nominee":   {served(1, true), *depth},
		"at the other one": {served(2, true), *depth},
	} {
		t.Run(name, func(t *testing.T) {
			s := explore(c.first, c.depth)
			t.Logf("%d states", len(s.nodes))
			for r, n := range s.broken {
				t.Errorf("%v:\n%s", r, s.trace(n))
			}
		})
	}
}
