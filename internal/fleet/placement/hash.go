package placement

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
