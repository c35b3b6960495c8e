package seats

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/internal/wire/dnstest"
)

// networkOf parses a host's addresses, and the addresses from which it reaches the seeds.
func networkOf(addrs, sources string) (h hostNetwork) {
	for field := range strings.FieldsSeq("127.0.0.1/8 fe80::1/64 " + addrs) {
		h.addrs = append(h.addrs, netip.MustParsePrefix(field))
	}
	for field := range strings.FieldsSeq(sources) {
		h.sources = append(h.sources, netip.MustParseAddr(field))
	}
	return h
}

func TestChooseAddress(t *testing.T) {
	for _, c := range []struct{ name, addrs, sources, want string }{
		{"the route to a seed decides", "192.0.2.1/24 10.0.0.1/24", "10.0.0.1", "10.0.0.1"},
		{"one network needs no seed", "10.0.0.1/24", "", "10.0.0.1"},
		{"also with a second address", "10.0.0.1/24 10.0.0.2/24", "", "10.0.0.1"},
		{"or with both protocols", "fd00::1/64 10.0.0.1/32", "", "10.0.0.1"},
		{"or with only IPv6", "fd00::1/64", "", "fd00::1"},
		{"two networks are not guessed", "192.0.2.1/24 10.0.0.1/24", "", ""},
		{"there is no network", "", "", ""},
	} {
		ip, err := networkOf(c.addrs, c.sources).choose()
		if (err == nil) != (c.want != "") || err == nil && ip.String() != c.want {
			t.Errorf("%s: got %v, %v", c.name, ip, err)
		}
	}
}

func TestEverySeedIsRouted(t *testing.T) {
	dnstest.Serve(t)
	if h, err := inspectHost(t.Context(), []string{"own.test:1"}); err != nil || len(h.sources) > 0 {
		t.Errorf("a name on loopback gave %v, %v", h.sources, err)
	}
	if h, err := inspectHost(t.Context(), []string{"127.0.0.1:1", "localhost:2"}); err != nil || len(h.sources) < 2 {
		t.Errorf("two seeds gave %v, %v", h.sources, err)
	}
}

// startDerived starts a replica that has derived the address 10.0.0.1 from a network.
func (l *lab) startDerived(network *atomic.Value) *replica {
	cfg := l.config()
	cfg.Node.Listen = "10.0.0.1:1"
	cfg.Node.Advertise = cfg.Node.Listen
	cfg.Derived = true
	cfg.inspect = func(_ context.Context, seeds []string) (hostNetwork, error) {
		h := network.Load().(hostNetwork)
		if len(seeds) == 0 {
			h.sources = nil
		}
		return h, nil
	}
	return l.start(cfg)
}

func TestDerivedAddressLeavesTheHost(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(3)
		var network atomic.Value
		change := func(addrs, sources string, wait time.Duration) {
			network.Store(networkOf(addrs, sources))
			time.Sleep(wait)
		}
		change("10.0.0.1/24", "10.0.0.1", 0)
		r := l.startDerived(&network)
		l.ready(r)
		time.Sleep(2 * addressInterval)

		change("10.0.0.1/24 192.0.2.1/24", "192.0.2.1", time.Minute) // the address has worked, so a new route is harmless
		l.must(r.Ready())

		change("", "", time.Minute)
		l.refused(r.Alive(), "10.0.0.1, which this host no longer has")
		l.must(r.Err()) // a restart would find no address either

		change("10.0.0.1/24", "10.0.0.1", 2*addressInterval)
		l.must(errors.Join(r.Alive(), r.Ready()))

		change("10.0.0.2/24", "10.0.0.2", 2*addressInterval)
		l.refused(r.Ready(), "no longer has")
		time.Sleep(wrongAddressLimit)
		l.refused(r.Err(), "no longer has")
	})
}

func TestLateNetworkCorrectsTheAddress(t *testing.T) {
	simulate(t, func(l *lab) {
		var network atomic.Value
		network.Store(networkOf("10.0.0.1/24", ""))
		r := l.startDerived(&network)
		time.Sleep(time.Minute)
		l.must(r.Alive())

		network.Store(networkOf("10.0.0.1/24 192.0.2.1/24", "192.0.2.1"))
		time.Sleep(wrongAddressLimit + 2*addressInterval)
		l.refused(r.Err(), "reaches the seeds from 192.0.2.1")
	})
}

func TestConnectingNamesTheAddressAndTheError(t *testing.T) {
	simulate(t, func(l *lab) {
		cfg := l.config()
		cfg.Node.Advertise = "nowhere:1"
		_, err := l.start(cfg).Init(l.Context())
		l.must(err)
		r := l.start(l.config())
		time.Sleep(complainAfter + time.Second)
		l.refused(r.Ready(), "the replica at r2:1 is connecting to its cluster's voters at nowhere:1 (last error: connect to nowhere:1: ")
	})
}
