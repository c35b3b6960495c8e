package state

import (
	"cmp"
	"maps"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/placement"
)

// Only the planner reads the tenant list, but every replica needs weights after a
// crash. So the planner publishes a summary: the weights of the heaviest tenants,
// and for each replica the mean weight of its other tenants.

// weightLinger is how long a released weight still counts. The keys of a crashed
// planner can be released together with its tenants.
const weightLinger = 5 * time.Second

// publishedWeights holds the summary, by key.
type publishedWeights map[string]publishedWeight

type publishedWeight struct {
	mean     bool
	name     string // a tenant, or an owner for a mean
	weight   int64
	released time.Time // zero while the key is held
}

func (w publishedWeights) put(kind keys.Kind, rest string, r tenure.Record, now time.Time) {
	number, name, _ := strings.Cut(rest, "/")
	weight, err := strconv.ParseInt(number, 10, 64)
	if err != nil || weight < 1 {
		return
	}
	published := publishedWeight{mean: kind == keys.Mean, name: name, weight: weight}
	if !r.Held {
		published.released = now
	}
	w[r.Key] = published
}

func (w publishedWeights) expire(now time.Time) {
	maps.DeleteFunc(w, func(_ string, p publishedWeight) bool {
		return !p.released.IsZero() && now.Sub(p.released) > weightLinger
	})
}

// current returns the weights that count now. Of two for one name, the larger counts.
func (w publishedWeights) current(now time.Time) scale {
	w.expire(now)
	s := scale{unit: placement.One, heavy: make(map[string]int64), means: make(map[string]int64)}
	for _, p := range w {
		weights := s.heavy
		if p.mean {
			weights = s.means
		}
		weights[p.name] = max(weights[p.name], p.weight)
	}
	return s
}

// A scale estimates weights from the summary.
type scale struct {
	unit  int64            // where nothing is published
	heavy map[string]int64 // by tenant
	means map[string]int64 // by owner
}

func (s scale) of(n *Tenant) int64 {
	if n.last == nil {
		return s.unit
	}
	return cmp.Or(s.heavy[n.Name], s.means[n.last.Owner], s.unit)
}

func (s scale) load(t *Table, p *Peer) int64 {
	mean := cmp.Or(s.means[p.Owner], s.unit)
	load := mean * int64(len(p.Tenants))
	for name, weight := range s.heavy {
		if n := t.Lookup(name); n != nil && n.Owner == p {
			load += weight - mean
		}
	}
	return load
}

// Weights returns a function that estimates the weight of a tenant from the summary.
func (t *Table) Weights(now time.Time) func(*Tenant) int64 { return t.weights.current(now).of }

// Evens returns a function that reports whether a tenant's move would bring the loads of two replicas
// closer together. The summary has no weight for a light tenant, so such a tenant counts as 1.
func (t *Table) Evens(now time.Time) func(tenant string, from, to *Peer) bool {
	s := t.weights.current(now)
	return func(tenant string, from, to *Peer) bool {
		return s.load(t, from)-s.load(t, to) > cmp.Or(s.heavy[tenant], s.unit)
	}
}
