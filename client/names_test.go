package client_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/client"
)

// serveLoopbackName responds to one DNS query on a stream. Every name has only 127.0.0.1.
func serveLoopbackName(conn net.Conn) {
	defer conn.Close()
	const header, typeA = 12, 1
	framed := make([]byte, 512)
	if _, err := conn.Read(framed); err != nil {
		return
	}
	query := framed[2:]
	nameEnd := header + bytes.IndexByte(query[header:], 0) + 1
	response := query[:nameEnd+4]
	copy(response[2:], "\x85\x80\x00\x01\x00\x00\x00\x00\x00\x00") // authoritative, with one question
	if binary.BigEndian.Uint16(query[nameEnd:]) == typeA {
		response[7] = 1 // the number of records
		response = append(response, "\xc0\x0c\x00\x01\x00\x01\x00\x00\x00\x05\x00\x04\x7f\x00\x00\x01"...)
	}
	conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
}

func TestClientReconnectsWithoutDNS(t *testing.T) {
	var outage atomic.Bool
	defer func(system *net.Resolver) { net.DefaultResolver = system }(net.DefaultResolver)
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		if outage.Load() {
			return nil, errors.New("the name server is down")
		}
		near, far := net.Pipe()
		go serveLoopbackName(far)
		return near, nil
	}}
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
	outage.Store(true)
	first.Close()
	second, err := listener.Accept()
	if err != nil {
		t.Fatalf("no connection during the outage: %v", err)
	}
	t.Cleanup(func() { second.Close() }) // after the client, which would otherwise start another lookup
}
