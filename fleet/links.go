package fleet

import (
	"cmp"
	"errors"
	"fmt"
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
	for _, d := range append(f.peers.local.Routes.Detours(), f.unrelayed()...) {
		links = append(links, fmt.Sprintf("%s (relayed by %s)", d.To, cmp.Or(d.Via, "no replica")))
		since = min(since, d.Since.Unix())
	}
	if len(links) == 0 {
		return nil
	}
	slices.Sort(links)
	cause := "cannot connect to " + strings.Join(slices.Compact(links), ", ") + "; check the network"
	return []load.Problem{{Kind: load.Link, Since: since, Cause: load.Cause(errors.New(cause))}}
}

// unrelayed returns the replicas that fail this one's probes, but keep their tenants.
func (f *Fleet[T]) unrelayed() (broken []link.Detour) {
	outages := f.peers.outages.Load()
	if outages == nil {
		return nil
	}
	f.tenants.WithTable(func(t *state.Table) {
		for _, p := range t.Running() {
			if o := (*outages)[p.Owner]; o.reported && !o.relayed && !t.IsUnreachable(p.Owner) {
				broken = append(broken, link.Detour{To: p.Replica, Since: o.began})
			}
		}
	})
	return broken
}
