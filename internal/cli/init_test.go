package cli

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"example.com/tenure/internal/httpapi"
)

// A startingListener closes its first connections, alternately with and without a reset.
type startingListener struct {
	net.Listener
	drops int
}

func (l *startingListener) Accept() (net.Conn, error) {
	for ; ; l.drops-- {
		conn, err := l.Listener.Accept()
		if err != nil || l.drops == 0 {
			return conn, err
		}
		if l.drops%2 == 0 {
			conn.(*net.TCPConn).SetLinger(0)
		}
		conn.Close()
	}
}

func TestInitWaitsWhileConnectionsBreak(t *testing.T) {
	t.Parallel()
	var inits atomic.Int32
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/init" {
			inits.Add(1)
		}
		io.WriteString(w, `{"created":true}`)
	}))
	server.Listener = &startingListener{Listener: server.Listener, drops: 6}
	server.Start()
	defer server.Close()
	client, err := httpapi.NewClient(server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), initTimeout)
	defer cancel()
	if result, err := initWhenListening(ctx, client); err != nil || !result.Created || inits.Load() != 1 {
		t.Errorf("got %+v and %v after %d inits, want a cluster after one", result, err, inits.Load())
	}
}
