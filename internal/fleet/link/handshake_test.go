package link

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// A slowConn takes 1.4 s for each read, and its writes arrive a second after they have returned,
// except for the first.
type slowConn struct {
	net.Conn
	latency time.Duration
}

func (c *slowConn) Read(p []byte) (int, error) {
	time.Sleep(1400 * time.Millisecond)
	return c.Conn.Read(p)
}

func (c *slowConn) Write(p []byte) (int, error) {
	sent := string(p)
	time.AfterFunc(c.latency, func() { _, _ = c.Conn.Write([]byte(sent)) })
	c.latency = time.Second
	return len(p), nil
}

// The dialer is done after 2.8 s, and its token arrives after HandshakeTimeout.
func TestHandshakeThatTheDialerCompletesIsAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		advert := NewAdvert()
		dialed, accepted := net.Pipe()
		defer dialed.Close()
		owner := &listener{local: &Local{Identity: advert.Identity()}}
		admitted := make(chan error, 1)
		go func() {
			_, err := owner.classify(accepted)
			admitted <- err
		}()
		entry := &Local{Dial: func(context.Context, string, string) (net.Conn, error) { return &slowConn{Conn: dialed}, nil }}
		if _, err := entry.Connect(t.Context(), "owner:80", advert); err != nil {
			t.Fatal(err)
		}
		if err := <-admitted; err != nil {
			t.Errorf("the owner dropped a connection that may already carry a request: %v", err)
		}
	})
}
