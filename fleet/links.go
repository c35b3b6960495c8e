package fleet

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"example.com/tenure/internal/fleet/httpproxy"
	"example.com/tenure/internal/fleet/link"
	"example.com/tenure/internal/fleet/load"
	"example.com/tenure/internal/fleet/state"
)

// linkMembers returns the replicas that can be the relay or the target of a detour.
func (f *Fleet[T]) linkMembers() (members []link.Member) {
	f.tenants.WithTable(func(t *state.Table) {
		for _, p := range t.Running() {
			advert := link.Advert(p.Attrs.Get(advertAttr))
			if p.Owner != f.me && p.Addr != "" && advert.Has(link.Handshake) {
				members = append(members, link.Member{Replica: p.Replica, Addr: httpproxy.HostPort(p.Addr), Advert: advert, Leaving: p.Leaving})
			}
		}
	})
	return members
}

// errRelayed fails a probe, so that a replica that several others cannot reach loses its tenants.
var errRelayed = errors.New("it responds only through another replica")

func (f *Fleet[T]) relayed(to *ElsewhereError) bool {
	return f.peers.local.Routes.Relayed(httpproxy.HostPort(to.Owner.Addr), to.advert)
}

func (f *Fleet[T]) closeIdle(to link.Advert) {
	f.peers.proxy.CloseIdle(to)
	f.callTransport().CloseIdleConnections()
}

// linkProblems returns one problem that names all of this replica's broken links, or none.
func (f *Fleet[T]) linkProblems() []load.Problem {
	var links []string
	since := time.Now().Unix()
	unrelayed, advice := f.unrelayed()
	for _, d := range append(f.peers.local.Routes.Detours(), unrelayed...) {
		links = append(links, fmt.Sprintf("%s (relayed by %s)", d.To, cmp.Or(d.Via, "no replica")))
		since = min(since, d.Since.Unix())
	}
	if len(links) == 0 {
		return nil
	}
	slices.Sort(links)
	cause := "cannot connect to " + strings.Join(slices.Compact(links), ", ") + "; " + cmp.Or(advice, "check the network")
	return []load.Problem{{Kind: load.Link, Since: since, Cause: load.Cause(errors.New(cause))}}
}

// unrelayed returns the replicas that fail this one's probes but keep their tenants, and the
// likely cause for one of them.
func (f *Fleet[T]) unrelayed() (broken []link.Detour, advice string) {
	outages := f.peers.outages.Load()
	if outages == nil {
		return nil, ""
	}
	f.tenants.WithTable(func(t *state.Table) {
		for _, p := range t.Running() {
			if o := (*outages)[p.Owner]; o.reported && !errors.Is(o.err, errRelayed) && !t.IsUnreachable(p.Owner) {
				broken = append(broken, link.Detour{To: p.Replica, Since: o.began})
				advice = likelyCause(p.Addr, o.err)
			}
		}
	})
	return broken, advice
}

// explainLink adds the address and the likely cause to the failure of a connection between replicas.
func explainLink(what, addr string, err error) error {
	return fmt.Errorf("%s at %s: %w; %s", what, addr, err, likelyCause(addr, err))
}

func likelyCause(addr string, err error) string {
	host, port, _ := net.SplitHostPort(httpproxy.HostPort(addr))
	if errors.Is(err, link.ErrIdentity) {
		return "a sidecar or a proxy may parse HTTP on port " + port + ", which must pass as plain TCP between the replicas"
	}
	cause := "a firewall, a network policy or a sidecar may block port " + port + " between the replicas, or the address is wrong"
	if host != "" && net.ParseIP(host) == nil {
		cause += ", or its name resolves only for ready replicas (set publishNotReadyAddresses)"
	}
	return cause
}

// noteLink lists repeated failures of a check as a problem in the status, until that check succeeds.
func (f *Fleet[T]) noteLink(check string, err error) {
	if err == nil {
		f.monitor.failures.Resolve(load.Link, "", check)
		return
	}
	f.monitor.failures.Add(load.Failure{Kind: load.Link, Route: check, Err: err, Tolerated: probeFailures - 1, Lasts: reportsSettle})
}
