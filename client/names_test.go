package client_test

import (
	"net"
	"strings"
	"testing"
	"time"

	"example.com/tenure/client"
	"example.com/tenure/internal/wire/dnstest"
)

func TestClientReconnectsWithoutDNS(t *testing.T) {
	stopDNS := dnstest.Serve(t)
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	listener.SetDeadline(time.Now().Add(time.Minute))
	c, err := client.Dial(client.Config{Addrs: []string{strings.Replace(listener.Addr().String(), "127.0.0.1", "node.test", 1)}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	go c.Get(t.Context(), "key")

	first, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	stopDNS()
	first.Close()
	second, err := listener.Accept()
	if err != nil {
		t.Fatalf("no connection during the outage: %v", err)
	}
	t.Cleanup(func() { second.Close() }) // after the client, which would otherwise start another lookup
}
