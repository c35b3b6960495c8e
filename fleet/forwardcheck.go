package fleet

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"time"

	"example.com/tenure/internal/fleet/httpproxy"
	"example.com/tenure/internal/fleet/link"
	"example.com/tenure/internal/fleet/state"
)

const (
	// checkedPeers limits the replicas that one call of CheckForwarding tries.
	checkedPeers = 5
	// reportsSettle is how long the other replicas need to report a new one that they cannot reach.
	reportsSettle = 2 * firstProbe
)

// evidence is what shows that the other replicas are at fault. The table's lock guards it.
type evidence struct {
	// broken has the peers that were broken at the first check. A peer that fails only later
	// may do so because of this replica.
	broken map[string]bool
	// doubted is the time of the first check, or of the last one at which Table.IsOnlyReached was false. Once
	// that has been true for reportsSettle, the other replicas are considered at fault.
	doubted time.Time
}

// CheckForwarding returns nil if this replica reaches another one, which also reaches it.
// Otherwise the error names an address and the likely cause, and [Status] soon lists it too.
//
// It also returns nil if there is no other replica, or if the others are at fault, so that a
// broken fleet does not block the rollout of its fix. A replica whose DNS name will exist
// only once it is ready checks only the first direction. Keep a new replica unready until the
// first nil, as package service does. Later errors can be the fault of other replicas. The
// server at Config.Addr must be running.
func (f *Fleet[T]) CheckForwarding(ctx context.Context) error {
	peers := f.soundPeers()
	exchange := f.exchange
	if f.nameAwaitsReadiness(ctx, peers) {
		exchange = f.reach
	}
	err := succeedWithAny(ctx, peers, exchange)
	f.noteLink("readiness", err)
	return err
}

// nameAwaitsReadiness reports whether this replica's name does not exist yet. By default, a headless
// Service, Consul and Cloud Map publish only ready replicas. The peers must use the same domain,
// so that a rollout with a misspelled one still stops.
func (f *Fleet[T]) nameAwaitsReadiness(ctx context.Context, peers []*ElsewhereError) bool {
	hasOtherDomain := func(p *ElsewhereError) bool { return domainOf(p.Owner.Addr) != domainOf(f.cfg.Addr) }
	if len(peers) == 0 || slices.ContainsFunc(peers, hasOtherDomain) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := f.peers.local.Dial(ctx, "tcp", httpproxy.HostPort(f.cfg.Addr))
	if err == nil {
		_ = conn.Close()
	}
	return isMissingName(err)
}

func isMissingName(err error) bool {
	var lookup *net.DNSError
	return errors.As(err, &lookup) && lookup.IsNotFound
}

// domainOf returns an address's host without its first label.
func domainOf(addr string) string {
	_, domain, _ := strings.Cut(httpproxy.ParseAddr(addr).Hostname(), ".")
	return domain
}

// soundPeers returns the other replicas, except those that are known to be at fault.
func (f *Fleet[T]) soundPeers() (sound []*ElsewhereError) {
	f.tenants.WithTable(func(t *state.Table) {
		e := &f.peers.evidence
		if e.broken == nil {
			e.broken = t.BrokenPeers()
		}
		if e.doubted.IsZero() || !t.IsOnlyReached(f.me) {
			e.doubted = time.Now()
		}
		if time.Since(e.doubted) > reportsSettle {
			return
		}
		for _, p := range t.Running() {
			// A peer at this replica's address is this process, or one that has exited.
			if p.Addr != "" && p.Addr != f.cfg.Addr && !p.Leaving && !e.broken[p.Owner] {
				sound = append(sound, elsewhere("", p))
			}
		}
	})
	return sound
}

// succeedWithAny returns nil if there is no peer, or at the first successful exchange.
func succeedWithAny(ctx context.Context, peers []*ElsewhereError, exchange func(context.Context, *ElsewhereError) error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*probeTimeout)
	defer cancel()
	results := make(chan error, checkedPeers)
	tried := min(len(peers), checkedPeers)
	for _, i := range rand.Perm(len(peers))[:tried] {
		go func() { results <- exchange(ctx, peers[i]) }()
	}
	for range tried {
		err = <-results
		if err == nil {
			break
		}
	}
	return err
}

// reach probes a peer. It reports no error if the peer's DNS name does not exist yet, as when all pods start
// together.
func (f *Fleet[T]) reach(ctx context.Context, to *ElsewhereError) error {
	err := f.probe(ctx, to, false)
	if err == nil || isMissingName(err) {
		return nil
	}
	return explainLink("cannot reach replica "+to.Owner.Replica, to.Owner.Addr, err)
}

// exchange probes a peer, and then connects to this replica's own address through that peer.
func (f *Fleet[T]) exchange(ctx context.Context, to *ElsewhereError) error {
	if err := f.probe(ctx, to, false); err != nil {
		return explainLink("cannot reach replica "+to.Owner.Replica, to.Owner.Addr, err)
	}
	handshakes := f.peers.listens.Load() && to.advert.Has(link.Handshake) && (f.cfg.TLS != nil || httpproxy.Direct(f.cfg.Transport, f.cfg.Addr))
	if !handshakes || f.cfg.Addr == "" || f.holder == nil {
		return nil
	}
	via := link.Member{Addr: httpproxy.HostPort(to.Owner.Addr), Advert: to.advert}
	err := f.peers.local.Try(ctx, via, httpproxy.HostPort(f.cfg.Addr), f.peers.advert)
	mayLackRelay := !to.advert.Has(link.Admits) && !errors.Is(err, link.ErrIdentity)
	if err == nil || mayLackRelay {
		return nil
	}
	return explainLink("replica "+to.Owner.Replica+" cannot reach this replica", f.cfg.Addr, err)
}
