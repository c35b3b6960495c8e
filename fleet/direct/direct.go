// Package direct sends HTTP requests to the replicas that serve their tenants, which saves
// the hop between replicas.
//
// A replica that forwards a request adds a hint to its response. The hint holds random
// aliases, and can only choose among the listed replicas. A wrong choice costs one hop,
// because every replica accepts every request.
package direct

import (
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/link"
)

const (
	// maxTenants limits the owners that a Transport remembers, to about 5 MB.
	maxTenants = 200_000
	// avoidFor is how long a replica that accepted no connection gets no requests.
	avoidFor = 5 * time.Second
)

// A Config describes a service for [New]. Only Transport is optional.
type Config struct {
	// Host is the host of the service's URLs, with the port if they have one. It remains
	// the Host header. Requests for other hosts, such as redirects, are sent unchanged.
	Host string
	// Replicas are the addresses of the replicas, as HOST:PORT. With https, a replica's
	// certificate must be valid for its address, or for the ServerName of Transport.
	Replicas []string
	// Tenant returns the tenant of a request.
	Tenant func(*http.Request) string
	// Transport sends the requests. nil is [http.DefaultTransport], which keeps only
	// two idle connections to each replica.
	Transport http.RoundTripper
}

// A Transport is an [http.RoundTripper] that learns the owners of tenants. It is safe for
// concurrent use.
type Transport struct {
	cfg  Config
	seed maphash.Seed

	mu         sync.Mutex
	owners     map[uint64]int // replica numbers, by the hash of the tenant
	aliases    []string       // by replica number; empty until the replica has forwarded a request
	avoidUntil []time.Time    // by replica number
}

// New returns a Transport. Its error matches [tenure.ErrInvalid].
func New(cfg Config) (*Transport, error) {
	switch {
	case parseHost(cfg.Host) == nil:
		return nil, &tenure.InvalidError{Field: "host", Value: fmt.Sprintf("%.64q", cfg.Host), Bound: "HOST or HOST:PORT, as in the service's URLs"}
	case len(cfg.Replicas) == 0:
		return nil, &tenure.InvalidError{Field: "replicas", Value: "empty", Bound: "at least one HOST:PORT"}
	case cfg.Tenant == nil:
		return nil, &tenure.InvalidError{Field: "tenant", Value: "nil", Bound: "a function that returns the tenant of a request"}
	}
	for _, addr := range cfg.Replicas {
		if u := parseHost(addr); u == nil || u.Port() == "" {
			return nil, &tenure.InvalidError{Field: "replicas", Value: fmt.Sprintf("%.64q", addr), Bound: "HOST:PORT"}
		}
	}
	if cfg.Transport == nil {
		cfg.Transport = http.DefaultTransport
	}
	cfg.Replicas = slices.Compact(slices.Sorted(slices.Values(cfg.Replicas)))
	n := len(cfg.Replicas)
	return &Transport{cfg: cfg, seed: maphash.MakeSeed(), owners: make(map[uint64]int), aliases: make([]string, n), avoidUntil: make([]time.Time, n)}, nil
}

// parseHost returns nil unless host is a host name with an optional port.
func parseHost(host string) *url.URL {
	if u, err := url.Parse("//" + host); err == nil && u.Host == host && u.Hostname() != "" {
		return u
	}
	return nil
}

// RoundTrip sends a request to the replica that served its tenant last. If it cannot
// connect, it tries the other replicas, unless the request has a Body without GetBody.
// It repeats a request after no other failure.
func (t *Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if !strings.EqualFold(r.URL.Host, t.cfg.Host) {
		return t.cfg.Transport.RoundTrip(r)
	}
	tenant, body := maphash.String(t.seed, t.cfg.Tenant(r)), r.Body
	for attempt := 1; ; attempt++ {
		replica := t.choose(tenant)
		out := requestTo(t.cfg.Replicas[replica], r)
		out.Body = body
		response, err := t.cfg.Transport.RoundTrip(out)
		if err == nil {
			t.learn(tenant, replica, response.Header.Get(link.HintHeader), response.StatusCode == http.StatusServiceUnavailable)
			delete(response.Header, link.HintHeader)
			response.Request = r
			return response, nil
		}
		var op *net.OpError
		unreachable := errors.As(err, &op) && op.Op == "dial" && r.Context().Err() == nil
		t.learn(tenant, replica, "", true)
		if !unreachable {
			return nil, err
		}
		t.avoid(replica)
		hasBody := body != nil && body != http.NoBody
		if attempt == len(t.cfg.Replicas) || hasBody && r.GetBody == nil {
			return nil, err
		}
		if hasBody {
			if body, err = r.GetBody(); err != nil {
				return nil, err
			}
		}
	}
}

// CloseIdleConnections closes those of Config.Transport, for [http.Client.CloseIdleConnections].
func (t *Transport) CloseIdleConnections() {
	(&http.Client{Transport: t.cfg.Transport}).CloseIdleConnections()
}

// requestTo returns a copy of r that goes to addr and asks for a hint.
func requestTo(addr string, r *http.Request) *http.Request {
	out, target := *r, *r.URL
	if out.Host == "" {
		out.Host = target.Host
	}
	target.Host = addr
	out.URL, out.Header = &target, make(http.Header, len(r.Header)+1)
	maps.Copy(out.Header, r.Header)
	out.Header[link.HintHeader] = []string{"?"}
	return &out
}

// choose returns the number of the replica for a tenant's next request.
func (t *Transport) choose(tenant uint64) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	n, now := len(t.cfg.Replicas), time.Now()
	first, known := t.owners[tenant]
	if !known {
		first = int(tenant % uint64(n))
	}
	for i := range n {
		if replica := (first + i) % n; !now.Before(t.avoidUntil[replica]) {
			return replica
		}
	}
	return first
}

func (t *Transport) avoid(replica int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.avoidUntil[replica] = time.Now().Add(avoidFor)
}

// learn records the result of a request to a replica. After a failure, or a hint to an
// unknown alias, the tenant tries the next replica. That is the owner or reveals its alias.
func (t *Transport) learn(tenant uint64, replica int, hint string, failed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	owner := replica
	entry, alias, forwarded := strings.Cut(hint, " ")
	if forwarded {
		t.aliases[replica] = entry
		owner = slices.Index(t.aliases, alias)
	}
	if owner < 0 || failed && !forwarded {
		owner = (replica + 1) % len(t.aliases)
	}
	if _, known := t.owners[tenant]; !known && len(t.owners) >= maxTenants {
		for other := range t.owners { // a random one
			delete(t.owners, other)
			break
		}
	}
	t.owners[tenant] = owner
}
