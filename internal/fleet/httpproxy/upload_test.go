package httpproxy_test

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/httpproxy"
	"example.com/tenure/internal/fleet/link"
	"example.com/tenure/internal/fleet/waiting"
	"example.com/tenure/internal/wire/wiretest"
)

// Without Fleet.Listener, nothing can stop a read through middleware, so the handler must not start.
func TestPendingReadWithoutListenerGets503(t *testing.T) {
	s := newService(t)
	var inside atomic.Int32
	s.configure = func(c *fleet.Config[string]) {
		c.Patience = time.Second
		c.Open = func(ctx context.Context, _ string, _ *holder.Lease) (string, error) {
			for inside.Load() == 0 && ctx.Err() == nil {
				time.Sleep(time.Millisecond)
			}
			return "", nil
		}
	}
	s.routes = func(at *replica) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.Body = countedBody{r.Body, &inside}
			at.Handle(ann, sayName).ServeHTTP(w, r)
			if inside.Load() > 0 {
				t.Error("a read has outlasted its request")
			}
		})
	}
	conn := must(net.Dial("tcp", s.join("owner").addr))
	defer conn.Close()
	io.WriteString(conn, "PUT /t/ann HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n")
	response := must(http.ReadResponse(bufio.NewReader(conn), nil))
	s.want(response.Status+" "+string(must(io.ReadAll(response.Body))), "503", "not applied")
}

func TestRoomLimitsWhatIsReadAhead(t *testing.T) {
	const free, slack = 200 << 10, 100 << 10 // The connection and the server have buffers of their own.
	for _, listens := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			host := wiretest.NewNet().Host("host")
			proxy := &httpproxy.Proxy{Local: new(link.Local), Room: waiting.NewRoom(4 * free)}
			l := must(host.Listen("a:80"))
			if listens {
				l = proxy.Local.Listen(l)
			}
			server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				x := proxy.Receive(w, r, ann)
				defer x.Close()
				x.Watch()
				time.Sleep(time.Minute)
			})}
			go server.Serve(l)
			defer server.Close()

			conn := must(host.Dial(t.Context(), "a:80"))
			io.WriteString(conn, "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\n")
			conn.SetWriteDeadline(time.Now().Add(time.Second))
			if sent, _ := io.WriteString(conn, strings.Repeat("x", 1_000_000)); sent < free || sent > free+slack {
				t.Errorf("Listener=%v: the client has sent %d bytes into a room of %d", listens, sent, free)
			}
			conn.Close()
			time.Sleep(2 * time.Minute)
			if !proxy.Room.Take(free) {
				t.Errorf("Listener=%v: the request has kept some of the room", listens)
			}
		})
	}
}

// A server of Go 1.27 closes a body with Expect if the header precedes the first read, and a failed read breaks the hop.
func TestStreamThatIgnoresAnExpectedBody(t *testing.T) {
	s := newService(t)
	s.handshake = true
	s.routes = func(at *replica) http.Handler {
		return at.Handle(ann, func(w http.ResponseWriter, _ *http.Request, _ string) error {
			w.WriteHeader(http.StatusForbidden)
			w.(http.Flusher).Flush()
			time.Sleep(2 * time.Millisecond)
			_, err := io.WriteString(w, "no")
			return err
		})
	}
	_, entry := s.start()
	for i := 0; i < 100 && !t.Failed(); i++ {
		s.want(s.send("PUT", entry.url(), "data", "Expect", "100-continue"), "403 no")
	}
}
