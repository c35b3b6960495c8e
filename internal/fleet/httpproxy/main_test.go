package httpproxy_test

import (
	"runtime"
	"strings"
	"testing"

	"example.com/tenure/internal/longtest"
	"example.com/tenure/internal/wire/wiretest"
)

func TestMain(m *testing.M) {
	longtest.Overlap(4)
	longtest.RelaxGC()
	m.Run()
}

// drawProtocols returns the protocols with which a large table runs. Its sample has only HTTP/1.
func drawProtocols() []string { return []string{"HTTP1", "HTTP2"}[:longtest.Draws(2, 1)] }

// isolateHTTP2 calls [wiretest.IsolateHTTP2] only with the Go release that needs its four garbage collections.
func isolateHTTP2(t *testing.T) {
	if strings.HasPrefix(runtime.Version(), "go1.25") {
		wiretest.IsolateHTTP2(t)
	}
}
