// Package httpproxy forwards HTTP requests between the replicas of a fleet, and
// buffers responses until the second lease check.
//
// The sender describes what the hop changes about a request in an envelope
// header, and the owner restores it. The owner describes its response in a
// receipt header, which also identifies it. A replica that advertises no
// identity gets no envelope and sends no receipt.
package httpproxy

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"example.com/tenure/internal/fleet/link"
	"example.com/tenure/internal/fleet/waiting"
)

const (
	// mostKept limits a buffered response, and the part of a request body that
	// is kept for another attempt.
	mostKept = 1 << 20

	// idleTimeout is how long connections to an unused peer stay open.
	idleTimeout = time.Minute

	headerPassedBy = "Tenure-Fleet-Passed-By" // request: do not forward it again
	headerEnvelope = "Tenure-Fleet-Envelope"  // request: see envelope.go
	headerIdentify = "Tenure-Fleet-Identify"  // request: respond with a receipt only
	headerUndone   = "Tenure-Fleet-Undone"    // response: the request did not run
	headerReceipt  = "Tenure-Fleet-Served-By" // response: see receipt.go
)

// Reasons for which the intended replica did not run a request.
var (
	ErrMoved    = errors.New("the replica no longer serves the tenant")
	ErrNotFound = errors.New("the replica does not know the tenant")
)

// A StatusError is a failure that a retry would not fix. Clients see its text.
type StatusError struct {
	Status int
	Text   string
}

func (e *StatusError) Error() string { return e.Text }

// A Proxy is one process's end of the HTTP hop. Set its fields before first use.
type Proxy struct {
	Streams Streams

	Local     *link.Local
	Room      *waiting.Room
	Transport http.RoundTripper
	Replica   string
	Addr      string
	Version   string
	Build     Build
	Gateway   bool // the process serves no tenants, so its middleware differs from an owner's
	Patience  time.Duration
	TTL       time.Duration
	Drained   context.Context                    // Forwarded streams end when Drained is cancelled.
	Inject    func(context.Context, http.Header) // if not nil, adds headers to each forwarded request
	Moves     func(tenant string) bool           // reports whether a tenant is changing its owner

	BypassWarning sync.Once // see Exchange.Bypassed
	TypeWarning   sync.Once // see UnknownType

	stallTimers sync.Pool // The pool holds *stallTimer values.

	mu    sync.Mutex
	peers map[Target]*peer
}

// A Target is a replica as its member key describes it.
type Target struct {
	Addr    string
	Advert  link.Advert
	Version string
	Build   Build
}

// peer returns the state for one process. Processes never share connections,
// even if they have the same address.
func (p *Proxy) peer(to Target, now time.Time) *peer {
	p.mu.Lock()
	defer p.mu.Unlock()
	found := p.peers[to]
	if found == nil {
		for target, old := range p.peers {
			if now.Sub(old.used) > idleTimeout {
				go old.closeIdle() // closing TLS can block
				delete(p.peers, target)
			}
		}
		if p.peers == nil {
			p.peers = make(map[Target]*peer)
		}
		found = newPeer(p, to)
		p.peers[to] = found
	}
	found.used = now
	return found
}

// CloseIdle closes the idle connections to one process.
func (p *Proxy) CloseIdle(to link.Advert) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for target, peer := range p.peers {
		if target.Advert == to {
			go peer.closeIdle() // closing TLS can block
		}
	}
}

// Close closes idle connections, and busy ones when they become idle.
func (p *Proxy) Close() {
	p.mu.Lock()
	peers := p.peers
	p.peers = nil
	p.mu.Unlock()
	for _, peer := range peers {
		peer.closeIdle()
	}
}
