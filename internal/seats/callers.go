package seats

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"example.com/tenure/internal/httpapi"
)

const (
	// callerMemory is how long a seed lists a replica after its last introduction.
	callerMemory = 15 * time.Second
	// maxCallers is above the size of the largest fleet.
	maxCallers = 1024
)

// callers holds the addresses of the replicas that have introduced themselves to this seed. An
// address proves nothing: a survey reads the status there, and checks it like any other.
type callers struct {
	mu     sync.Mutex
	byAddr map[string]time.Time
}

func (c *callers) add(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byAddr == nil {
		c.byAddr = make(map[string]time.Time)
	}
	if len(c.byAddr) < maxCallers {
		c.byAddr[addr] = time.Now()
	}
}

func (c *callers) list() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.byAddr, func(_ string, called time.Time) bool { return time.Since(called) > callerMemory })
	return slices.Sorted(maps.Keys(c.byAddr))
}

func (c *callers) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byAddr = nil
}

// sharesSeed reports whether another replica has this one's name and one of its seeds. It is false
// for release 0.10.0 and earlier, which report no seeds and ignore introductions.
func (c *Config) sharesSeed(s httpapi.Status) bool {
	if s.Seats == nil || s.Seats.Name != c.Name {
		return false
	}
	return slices.ContainsFunc(s.Seats.Seeds, func(seed string) bool { return slices.Contains(c.Seeds, seed) })
}

// acceptsCaller reports whether a replica that is known only from its introduction belongs to this
// environment. Another environment's replicas introduce themselves too, if one of their seeds once had this
// replica's address.
func (p *surveyor) acceptsCaller(s httpapi.Status) bool {
	if !p.cfg.sharesSeed(s) {
		return false
	}
	return !p.cfg.recorded() || !isRecorded(s) || s.Seats.Recorded == p.store.watched().record.ClusterID
}

// callersToAsk returns the callers that a survey includes. Only a survey of all seeds includes the callers
// that other replicas list, because in a fleet without a leader every replica is a caller.
func (p *surveyor) callersToAsk(found survey, sample int) []string {
	addrs := p.callers.list()
	if sample != everyone {
		return randomSample(addrs, sample)
	}
	for _, s := range found.replicas {
		addrs = append(addrs, s.Seats.Callers...)
	}
	return addrs
}

func randomSample(addrs []string, size int) []string {
	addrs = slices.Clone(addrs)
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs[:min(len(addrs), size)]
}
