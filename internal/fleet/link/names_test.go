package link

import (
	"errors"
	"net"
	"strings"
	"testing"

	"example.com/tenure/internal/wire/dnstest"
)

func TestReplicaIsReachedAndVerifiedWithoutDNS(t *testing.T) {
	stopDNS := dnstest.Serve(t)
	advert := NewAdvert() + Handshake
	owner := &Local{Identity: advert.Identity()}
	listener := owner.Listen(must(net.Listen("tcp", "127.0.0.1:0")))
	go (&mesh{t: t}).echo(listener)
	addr := strings.Replace(listener.Addr().String(), "127.0.0.1", "owner.test", 1)
	caller := &Local{Identity: NewAdvert().Identity(), Dialer: new(net.Dialer)}
	must(caller.Connect(t.Context(), addr, advert)).Close()

	stopDNS()
	conn, err := caller.Connect(t.Context(), addr, advert)
	if err != nil || !echoes(conn) {
		t.Fatalf("no working connection during the outage: %v", err)
	}
	conn.Close()
	if _, err := caller.Connect(t.Context(), addr, NewAdvert()+Handshake); !errors.Is(err, ErrIdentity) {
		t.Errorf("got %v for another replica at the remembered address, want ErrIdentity", err)
	}
}
