package route

import (
	"context"
	"errors"
	"slices"

	"example.com/tenure/internal/wire"
)

// maxSameSpare is the number of dials after which an address that has led to only one spare counts as that
// spare's own, such as a published container port. A client with other addresses then tries those.
const maxSameSpare = 4

// connectPastSpares connects to addr, which may be a load balancer. While addr leads to spares and
// no voter has responded at its own address, it dials addr again for up to dialTimeout.
func (p *Pool) connectPastSpares(addr string) (*wire.Conn, wire.Hello, error) {
	search, stop := context.WithTimeout(p.ctx, dialTimeout)
	defer stop()
	spares := make(map[string]bool) // by advertised address
	for dials := 1; ; dials++ {
		conn, peer, err := p.connect(addr)
		var refused *wire.Refused
		if !errors.As(err, &refused) || !refused.Peer.IsSpare() || !p.dependsOn(addr) {
			return conn, peer, err
		}
		p.directory.onlySpare.Store(&addr)
		spares[refused.Peer.Addr] = true
		isAlias := len(spares) == 1 && dials >= maxSameSpare
		if refused.Peer.Addr == addr || isAlias && len(p.directory.configured) > 1 {
			return nil, peer, err
		}
		if dials == 1 {
			for _, voter := range refused.Peer.Referral.Voters {
				p.running.Go(func() { p.probe(voter, stop) })
			}
		}
		if !wire.AwaitRedial(search) {
			return nil, peer, err
		}
	}
}

// dependsOn reports whether the configured address addr may be the client's only way to the voters.
func (p *Pool) dependsOn(addr string) bool {
	d := &p.directory
	return slices.Contains(d.configured, addr) && d.directed.Load() == nil && !d.reachedVoter.Load()
}

// probe calls reached if the voter accepts a connection.
func (p *Pool) probe(voter string, reached func()) {
	conn, _, err := p.connect(voter)
	if err == nil {
		reached()
		_ = conn.Close()
	}
}

// noteMember records that a member of the cluster has accepted a connection at addr.
func (d *directory) noteMember(addr string, member wire.Hello) {
	d.onlySpare.Store(nil)
	if member.Addr == addr {
		d.reachedVoter.Store(true)
	}
}

// Explain adds to the reason for a failed call that the client has found only spares, if that is so.
// The reason alone may name only a voter, whose address the user has never given.
func (p *Pool) Explain(reason string) string {
	addr := p.directory.onlySpare.Load()
	if addr == nil || !p.dependsOn(*addr) {
		return reason
	}
	return *addr + " reaches only a spare; " + reason
}
