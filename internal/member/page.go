package member

import (
	"cmp"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/seats"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

const (
	// pageTimeout is the time for one node. The page's script waits 10 s, which leaves time for a second node.
	pageTimeout = 6 * time.Second
	// pageConnections keeps the readers of the page from occupying a node's HTTP connections.
	pageConnections = 4
)

// A statusPage fetches the page from a node, because a spare has no keys, and a replica may have
// no node in its process. Only the page's own query parameters get from the request to the node.
type statusPage struct {
	node  Node
	addrs []string
	web   *http.Client
	voter atomic.Pointer[string] // the address that was asked last
}

// StatusPage returns a handler that serves the cluster's status page at every path. It connects
// with the TLS and the network of cfg.
func StatusPage(n Node, at Location, cfg node.Config) http.Handler {
	p := &statusPage{node: n, addrs: at.Addrs, web: seats.NewHTTPClient(cfg)}
	p.web.Timeout = pageTimeout
	p.web.Transport.(*http.Transport).MaxConnsPerHost = pageConnections
	p.voter.Store(&at.Addrs[0])
	return p
}

func (p *statusPage) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "the status page is read-only", http.StatusMethodNotAllowed)
		return
	}
	// Without a voter, a spare's own page says what is wrong.
	voters := cmp.Or(p.node.Referral(), &wire.Referral{Voters: p.addrs})
	for _, addr := range p.inOrder(voters.Voters) {
		p.voter.Store(&addr)
		err := p.relay(w, r, addr, voters.ClusterID)
		if err == nil || r.Context().Err() != nil {
			return
		}
	}
	if err := p.relay(w, r, p.addrs[0], ""); err != nil {
		http.Error(w, "no node responds with the status page: "+err.Error(), http.StatusServiceUnavailable)
	}
}

// inOrder starts with the voter that was asked last, so that later requests skip the dead ones.
func (p *statusPage) inOrder(voters []string) []string {
	first := max(slices.Index(voters, *p.voter.Load()), 0)
	return slices.Concat(voters[first:], voters[:first])
}

// relay writes a node's page, or else returns an error and writes nothing. A node refuses the
// request if it is not a member of the given cluster, unless that is empty.
func (p *statusPage) relay(w http.ResponseWriter, r *http.Request, addr, cluster string) error {
	header, page, err := httpapi.ClientAt(p.web, addr).Page(r.Context(), r.URL.Query(), cluster)
	if err != nil {
		return err
	}
	for _, name := range []string{"Content-Type", "Content-Security-Policy", "Referrer-Policy", "X-Content-Type-Options"} {
		w.Header().Set(name, header.Get(name))
	}
	_, _ = w.Write(page) // It fails only if the client is gone.
	return nil
}
