package placement

import "slices"

// A Candidate is a replica that may take over tenants which nobody serves.
type Candidate struct {
	Hash uint64 // of its owner
	Load int    // tenants that it has
}

// An Orphan is a tenant that nobody serves.
type Orphan struct {
	Hash   uint64 // of its name
	Barred []int  // candidates that can't open it
}

// Share says which candidate takes each orphan, or -1 where all are barred. Every
// replica that sees the same comes to the same result, so each can take its part
// without asking. An orphan goes to the first candidate in an order of its own that
// has room, so that those of one replica are spread over all others and two
// views that differ a little differ in few of them.
func Share(orphans []Orphan, candidates []Candidate) []int {
	total := len(orphans)
	for _, h := range candidates {
		total += h.Load
	}
	load := make([]int, len(candidates))
	for i, h := range candidates {
		load[i] = h.Load
	}
	room := (total + len(candidates) - 1) / max(len(candidates), 1)
	to := make([]int, len(orphans))
	for i, o := range orphans {
		to[i] = choose(o, candidates, load, room)
		if to[i] >= 0 {
			load[to[i]]++
		}
	}
	return to
}

// choose returns the highest candidate in the orphan's order, of those with room if
// there are any.
func choose(o Orphan, candidates []Candidate, load []int, room int) int {
	best, highest, roomy := -1, uint64(0), false
	for i, h := range candidates {
		rank, has := mix(o.Hash^h.Hash), load[i] < room
		if roomy && !has || roomy == has && rank <= highest && best >= 0 || slices.Contains(o.Barred, i) {
			continue
		}
		best, highest, roomy = i, rank, has
	}
	return best
}

// Hash is the same in all processes and versions.
func Hash(name string) uint64 {
	h := uint64(14695981039346656037) // FNV-1a
	for i := range len(name) {
		h = (h ^ uint64(name[i])) * 1099511628211
	}
	return mix(h)
}

// mix spreads the bits of x: the finalizer of splitmix64.
func mix(x uint64) uint64 {
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	return x ^ x>>31
}

// Rank orders the replicas for a tenant (rendezvous hashing). Both arguments come from Hash.
func Rank(tenant, replica uint64) uint64 { return mix(tenant ^ replica) }
