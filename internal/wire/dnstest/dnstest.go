// Package dnstest replaces the name server in tests.
package dnstest

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"sync/atomic"
	"testing"
)

// Serve resolves every name to 127.0.0.1, and fails every lookup after a call of stop. It
// replaces the default resolver until the test ends, so the test must not be parallel.
func Serve(t *testing.T) (stop func()) {
	var stopped atomic.Bool
	system := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = system })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		if stopped.Load() {
			return nil, errors.New("the name server is down")
		}
		near, far := net.Pipe()
		go serveLoopbackName(far)
		return near, nil
	}}
	return func() { stopped.Store(true) }
}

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
	_, _ = conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
}
