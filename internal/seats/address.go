package seats

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/logqueue"
)

const (
	// addressInterval is how often a replica checks an address that it has derived.
	addressInterval = 2 * time.Second
	// wrongAddressLimit is how long a replica keeps running with a wrong address, if a restart would find a
	// usable one.
	wrongAddressLimit = 10 * time.Second
)

// A hostNetwork describes a host's addresses and its routes to the seeds.
type hostNetwork struct {
	addrs []netip.Prefix // addrs are the addresses of the host's interfaces.
	// sources are the local addresses from which the host reaches the seeds, in the order of the seeds. A seed
	// on this host counts only if there is no route to any other seed.
	sources []netip.Addr
}

// inspectHost reads the host's addresses, and its routes to the seeds that resolve.
func inspectHost(ctx context.Context, seeds []string) (h hostNetwork, err error) {
	addrs, err := net.InterfaceAddrs()
	for _, addr := range addrs {
		if prefix, err := netip.ParsePrefix(addr.String()); err == nil {
			h.addrs = append(h.addrs, prefix)
		}
	}
	var own []netip.Addr
	resolved, _ := lookUpSeeds(ctx, seeds) // If a lookup fails, the remaining seeds may suffice.
	for _, seed := range resolved {
		conn, err := net.Dial("udp", seed) // A UDP dial selects a route without sending a packet.
		if err != nil {
			continue
		}
		source := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
		_ = conn.Close()
		switch {
		case !source.IsGlobalUnicast() && !OnLoopback(seeds...): // Debian resolves a host's own name to loopback
		case source == conn.RemoteAddr().(*net.UDPAddr).AddrPort().Addr().Unmap():
			own = append(own, source)
		default:
			h.sources = append(h.sources, source)
		}
	}
	if len(h.sources) == 0 {
		h.sources = own
	}
	return h, err
}

// choose returns the address to advertise. Without a route to a seed, it does not guess
// between networks.
func (h hostNetwork) choose() (netip.Addr, error) {
	if len(h.sources) > 0 {
		return h.sources[0], nil
	}
	usable := slices.DeleteFunc(slices.Clone(h.addrs), func(p netip.Prefix) bool { return !p.Addr().IsGlobalUnicast() })
	if slices.ContainsFunc(usable, func(p netip.Prefix) bool { return p.Addr().Is4() }) {
		usable = slices.DeleteFunc(usable, func(p netip.Prefix) bool { return !p.Addr().Is4() })
	}
	if len(usable) == 0 || slices.ContainsFunc(usable, func(p netip.Prefix) bool { return !usable[0].Contains(p.Addr()) }) {
		return netip.Addr{}, fmt.Errorf("no seed resolves to a reachable address yet, and this host is not in exactly one network: it has %v", usable)
	}
	return usable[0].Addr(), nil
}

// check returns why the other replicas cannot use an address of this host.
func (h hostNetwork) check(ip netip.Addr) error {
	switch {
	case !slices.ContainsFunc(h.addrs, func(p netip.Prefix) bool { return p.Addr() == ip }):
		return fmt.Errorf("the replica advertises %v, which this host no longer has: restart it", ip)
	case len(h.sources) > 0 && !slices.Contains(h.sources, ip):
		return fmt.Errorf("the replica advertises %v, but this host reaches the seeds from %v: restart it", ip, h.sources[0])
	}
	return nil
}

// DefaultAdvertise returns listen if it names one interface. Otherwise it derives the IP address
// from which this host reaches the seeds. setting is how the user can state the address instead.
func DefaultAdvertise(ctx context.Context, setting, listen string, seeds []string) (addr string, derived bool, err error) {
	host, port, _ := net.SplitHostPort(listen)
	if host != "" && !net.ParseIP(host).IsUnspecified() {
		return listen, false, nil
	}
	h, _ := inspectHost(ctx, seeds) // If the interfaces cannot be listed, the routes may suffice.
	ip, err := h.choose()
	if err != nil {
		return "", false, fmt.Errorf("choose this replica's address: %w; set %s, or start it again when the seeds resolve", err, setting)
	}
	return net.JoinHostPort(ip.String(), port), true, nil
}

// An addressLoop checks an address that the replica has derived.
type addressLoop struct {
	cfg  *Config
	log  *logqueue.Logger
	life *lifetime
	conn *connection

	wrong   atomic.Pointer[error] // why the address is unusable
	checked time.Time
	since   time.Time // when the address became wrong
	proven  bool      // The replica has worked with another replica, so the routes no longer matter.
}

func (l *addressLoop) step(ctx context.Context) {
	if time.Since(l.checked) < addressInterval-tick/2 {
		return
	}
	l.checked = time.Now()
	b, connected := l.conn.seats()
	l.proven = l.proven || connected && l.conn.reached.Load() && b.taken() > 1
	seeds := l.cfg.Seeds
	if l.proven && l.problem() == nil {
		seeds = nil
	}
	h, err := l.cfg.inspect(ctx, seeds)
	if err != nil {
		return
	}
	advertised, _ := netip.ParseAddrPort(l.cfg.Node.Advertise)
	wrong := h.check(advertised.Addr())
	if wrong != nil && l.problem() == nil {
		l.log.Error("this replica's address is wrong", "error", wrong)
		l.since = time.Now()
	}
	l.wrong.Store(&wrong)
	if _, err := h.choose(); wrong != nil && err == nil && time.Since(l.since) >= wrongAddressLimit {
		l.life.fail(wrong)
	}
}

// problem returns why the address is unusable, or nil. Other goroutines may call it.
func (l *addressLoop) problem() error {
	if wrong := l.wrong.Load(); wrong != nil {
		return *wrong
	}
	return nil
}
