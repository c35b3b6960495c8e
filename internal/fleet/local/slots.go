package local

import (
	"container/list"
	"time"
)

// slots limits the tenants of an on-demand replica, and orders them by last use.
type slots struct {
	limit      int
	taken      map[string]*slot
	background int       // taken slots that only background work has used
	cached     int       // taken slots whose tenants have been used since their caches were freed
	cacheRoom  int       // Once cached reaches this limit, requests free their own tenants' caches.
	repaid     bool      // The last freed slot reduced the excess, so the next one goes to a request.
	byUse      list.List // This list holds the taken slots, least recently used first.
	queue      list.List // This list holds the requested slots, oldest first.
	lastQueue  list.List // Background work has its own queue, which is served last.
}

// A slot is one tenant's share of the limit.
type slot struct {
	of         *slots
	tenant     string
	background bool
	cached     bool
	granted    chan struct{} // closed when it is taken
	touched    time.Time
	element    *list.Element // in byUse once it is taken, and in a queue before
}

// request queues for a slot. Slots are granted in order, and to background work last.
func (s *slots) request(tenant string, background bool) *slot {
	r, queue := &slot{of: s, tenant: tenant, background: background, granted: make(chan struct{})}, &s.queue
	if background {
		queue = &s.lastQueue
	}
	r.element = queue.PushBack(r)
	s.grant()
	return r
}

// withdraw cancels a request, unless it was granted.
func (s *slots) withdraw(r *slot) {
	s.queue.Remove(r.element) // does nothing to an element of another list
	s.lastQueue.Remove(r.element)
}

func (s *slots) grant() {
	for _, queue := range []*list.List{&s.queue, &s.lastQueue} {
		for s.available() && queue.Len() > 0 {
			s.take(queue.Front().Value.(*slot))
		}
	}
}

// take grants a requested slot, even above the limit.
func (s *slots) take(r *slot) {
	s.withdraw(r)
	r.element, r.touched = s.byUse.PushBack(r), time.Now()
	s.taken[r.tenant] = r
	r.setCached(true)
	if r.background {
		s.background++
	}
	close(r.granted)
}

func (s *slots) available() bool { return len(s.taken) < s.limit }

// free gives the tenant's slot, if it has one, to the next request. While more slots are taken than the limit
// allows, requests get every second freed slot, so that they need not wait until a large excess has closed.
func (s *slots) free(tenant string) {
	r := s.taken[tenant]
	if r == nil {
		return
	}
	r.promote()
	r.setCached(false)
	delete(s.taken, tenant)
	s.byUse.Remove(r.element)
	if s.repaid && s.queue.Len() > 0 {
		s.take(s.queue.Front().Value.(*slot))
	}
	s.repaid = !s.repaid && len(s.taken) > s.limit
	s.grant()
}

// demote gives a taken slot the background status, until the next request promotes it.
func (r *slot) demote() {
	if !r.background {
		r.background = true
		r.of.background++
	}
}

// promote ends a taken slot's background status.
func (r *slot) promote() {
	if r.background {
		r.background = false
		r.of.background--
	}
}

func (r *slot) setCached(cached bool) {
	if cached && !r.cached {
		r.of.cached++
	} else if r.cached && !cached {
		r.of.cached--
	}
	r.cached = cached
}

// claimCache reports whether the tenant may keep the caches that a request is about to fill.
func (r *slot) claimCache() bool {
	r.setCached(false)
	r.setCached(r.of.cached < r.of.cacheRoom)
	return r.cached
}

// touch makes a taken slot the most recently used.
func (r *slot) touch(now time.Time) {
	r.touched = now
	r.of.byUse.MoveToBack(r.element)
}

// victim returns the least recently used tenant that was not touched for age and
// is idle, or "". Tenants that are not idle count as used now.
func (s *slots) victim(age time.Duration, idle func(tenant string) bool) string {
	for now := time.Now(); s.byUse.Len() > 0; {
		r := s.byUse.Front().Value.(*slot)
		if now.Sub(r.touched) < age {
			break
		}
		if idle(r.tenant) {
			return r.tenant
		}
		r.touch(now)
	}
	return ""
}
