package link

import (
	"context"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// reviewEvery is the pause between two reviews of a path.
	reviewEvery = 2 * time.Second
	// suspectAgain limits the checks that a long poll causes.
	suspectAgain = 5
	// promptHandshake is the time that a new relay gets. A busy replica's handshakes are slow on
	// every route, and one of several attempts would often be just within HandshakeTimeout.
	promptHandshake = HandshakeTimeout / 2
	// relaysTried limits the relays that one review tries.
	relaysTried = 5
	// drainReviews is how many reviews close idle connections after a change of route.
	drainReviews = 5
)

// A Member is another running replica that accepts the handshake.
type Member struct {
	Replica string
	Addr    string // HOST:PORT
	Advert  Advert
	Leaving bool
}

// direct is the route without a relay. Any other route is the Member that relays.
var direct Member

// Routes leads connections around broken links. If a replica does not respond directly but
// does through a third one, new connections go through that relay until the link is repaired.
// Set the exported fields before first use.
type Routes struct {
	Life      context.Context // its cancellation ends the reviews and the relayed connections
	Members   func() []Member
	CloseIdle func(to Advert) // closes the pooled connections to a replica

	mu    sync.Mutex // also guards each path's conns, via and detour
	paths map[endpoint]*path
}

// A Detour describes a broken link whose connections use a relay.
type Detour struct {
	To, Via string // the names of replicas
	Since   time.Time
}

// Detours returns the current detours.
func (r *Routes) Detours() (detours []Detour) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.paths {
		if p.via != direct {
			detours = append(detours, p.detour)
		}
	}
	return detours
}

// Relayed reports whether new connections to a replica's listener use a relay.
func (r *Routes) Relayed(addr string, to Advert) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.paths[endpoint{addr, to}]
	return p != nil && p.via != direct
}

type endpoint struct {
	addr string
	to   Advert
}

// A path holds the connections to one listener of one process, and the route for new ones.
type path struct {
	*Routes
	endpoint
	local  *Local
	dials  dialQueue
	failed atomic.Bool // a dial has failed, or a connection was closed while it waited

	conns  map[*routedConn]struct{}
	via    Member
	detour Detour
}

// connect connects to a replica over the route that its path currently has.
func (r *Routes) connect(ctx context.Context, l *Local, at endpoint) (net.Conn, error) {
	c := r.register(l, at)
	leave, err := c.path.dials.enter(ctx)
	if err != nil {
		c.waited.Store(0) // the route has not failed
		c.unregister()
		return nil, err
	}
	defer leave()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.usable, cancel)()
	conn, err := l.connect(ctx, c.via, at.addr, at.to, at.to.Identity().Token)
	if err != nil {
		c.unregister()
		return nil, err
	}
	c.Conn = conn
	c.waited.Store(0)
	context.AfterFunc(c.usable, func() { _ = conn.Close() })
	return c, nil
}

func (r *Routes) register(l *Local, at endpoint) *routedConn {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.paths == nil {
		r.paths = make(map[endpoint]*path)
	}
	p := r.paths[at]
	if p == nil {
		p = &path{Routes: r, endpoint: at, local: l, dials: make(dialQueue, maxHandshakes), conns: make(map[*routedConn]struct{})}
		r.paths[at] = p
		go p.watch()
	}
	c := &routedConn{path: p, via: p.via}
	c.usable, c.abort = context.WithCancel(context.Background())
	c.waited.Store(1)
	p.conns[c] = struct{}{}
	return c
}

// watch reviews the path until it is unused. It is the only writer of via.
func (p *path) watch() {
	for draining := 0; ; draining-- {
		select {
		case <-time.After(reviewEvery):
		case <-p.Life.Done():
			return
		}
		before := p.via
		if suspects := p.suspects(); len(suspects) > 0 {
			p.review(suspects)
		}
		if p.via != before {
			draining = drainReviews
		}
		if draining > 0 {
			p.CloseIdle(p.to)
		}
		removed := p.removeIfUnused()
		if removed {
			return
		}
	}
}

func (p *path) removeIfUnused() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	unused := len(p.conns) == 0 && p.via == direct && !p.failed.Load()
	if unused {
		delete(p.paths, p.endpoint)
	}
	return unused
}

// suspects returns the routes that may be broken. A relay is always among them, so that the
// reviews notice a repaired link.
func (p *path) suspects() []Member {
	p.mu.Lock()
	defer p.mu.Unlock()
	routes := make(map[Member]bool)
	failed := p.failed.Swap(false)
	if failed || p.via != direct {
		routes[p.via] = true
	}
	for c := range p.conns {
		c.received.Store(false)
		stalled := c.countWait()
		if stalled {
			routes[c.via] = true
		}
	}
	return slices.Collect(maps.Keys(routes))
}

// review chooses the first route that works. It closes the connections of a suspect only if
// that route fails after another one has worked, and has received nothing meanwhile. A replica
// that is paused or busy therefore loses none.
func (p *path) review(suspects []Member) {
	members := p.Members()
	target := slices.IndexFunc(members, func(m Member) bool { return m.Advert.Identity() == p.to.Identity() })
	if target < 0 {
		p.use(direct, "")
		return
	}
	name := members[target].Replica
	routes := p.candidates(slices.Delete(members, target, target+1))
	working := slices.IndexFunc(routes, func(via Member) bool {
		if via == direct || via == p.via {
			return p.works(via, HandshakeTimeout)
		}
		return p.works(via, promptHandshake)
	})
	if working < 0 {
		return
	}
	best := routes[working]
	broken := slices.DeleteFunc(suspects, func(via Member) bool {
		return via == best || p.works(via, HandshakeTimeout) || p.receives(via)
	})
	if p.via != direct || slices.Contains(broken, direct) {
		p.use(best, name)
	}
	p.abort(broken)
}

// candidates returns the direct route, the current relay, and some others.
func (p *path) candidates(relays []Member) []Member {
	relays = slices.DeleteFunc(relays, func(m Member) bool { return m.Leaving })
	rand.Shuffle(len(relays), func(i, j int) { relays[i], relays[j] = relays[j], relays[i] })
	if i := slices.Index(relays, p.via); i > 0 {
		relays[0], relays[i] = relays[i], relays[0]
	}
	return append([]Member{direct}, relays[:min(len(relays), relaysTried)]...)
}

func (p *path) works(via Member, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(p.Life, within)
	defer cancel()
	return p.local.Try(ctx, via, p.addr, p.to) == nil
}

// receives reports whether a connection of the route has received bytes during this review.
func (p *path) receives(via Member) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		if c.via == via && c.received.Load() {
			return true
		}
	}
	return false
}

func (p *path) use(via Member, target string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.via == direct {
		p.detour = Detour{To: target, Since: time.Now()}
	}
	p.via = via
	p.detour.Via = via.Replica
}

// abort closes the connections of broken routes, whose requests would wait for TCP's timeout.
func (p *path) abort(broken []Member) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		if slices.Contains(broken, c.via) {
			c.abort()
		}
	}
}
