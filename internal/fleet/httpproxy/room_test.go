package httpproxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/internal/fleet/httpproxy"
	"example.com/tenure/internal/fleet/link"
	"example.com/tenure/internal/fleet/waiting"
	"example.com/tenure/internal/wire/wiretest"
)

// A chunked request has 900 kB in memory when it parks. The room has space for that and little more.
func TestRoomLimitsAReadAheadAfterKeptBytes(t *testing.T) {
	const kept, free = 900_000, 1_000_000
	synctest.Test(t, func(t *testing.T) {
		host := wiretest.NewNet().Host("host")
		proxy := &httpproxy.Proxy{Local: new(link.Local), Room: waiting.NewRoom(4 * free)}
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			x := proxy.Receive(w, r, func(r *http.Request) string { io.CopyN(io.Discard, r.Body, kept); return "ann" })
			defer x.Close()
			defer must(proxy.Room.Enter(x.Park(), false))()
			x.Watch()
			time.Sleep(time.Minute)
		})}
		go server.Serve(proxy.Local.Listen(must(host.Listen("a:80"))))
		defer server.Close()
		conn := must(host.Dial(t.Context(), "a:80"))
		fmt.Fprintf(conn, "PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n", 4_000_000)
		conn.SetWriteDeadline(time.Now().Add(time.Second))
		if sent, _ := io.WriteString(conn, strings.Repeat("x", 4_000_000)); sent > free+100<<10 {
			t.Errorf("the client has sent %d bytes into a room of %d", sent, free)
		}
		conn.Close()
		time.Sleep(2 * time.Minute)
	})
}
