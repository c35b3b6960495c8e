package httpproxy_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// upgraded returns a handler that passes its hijacked connection to use. It responds to
// other requests with its replica's name.
func upgraded(use func(context.Context, net.Conn, *bufio.Reader)) plainHandler {
	return func(w http.ResponseWriter, r *http.Request, at string) {
		if r.Header["Upgrade"] == nil {
			io.WriteString(w, at)
			return
		}
		conn, buffered, err := http.NewResponseController(w).Hijack()
		if err != nil {
			panic(err)
		}
		io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		use(r.Context(), conn, buffered.Reader)
	}
}

type clientSocket struct {
	net.Conn
	in *bufio.Reader
}

// upgrade opens a socket, and sends early before the response.
func (s *rollout) upgrade(at *replica, target, early string) clientSocket {
	conn := must(s.network.Dial(s.Context(), at.addr))
	s.Cleanup(func() { conn.Close() })
	fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n%s", target, early)
	c := clientSocket{conn, bufio.NewReader(conn)}
	if response := must(http.ReadResponse(c.in, nil)); response.StatusCode != http.StatusSwitchingProtocols {
		s.Fatal(response.Status)
	}
	return c
}

func (c clientSocket) echoes() bool {
	io.WriteString(c, "hello\n")
	line, _ := c.in.ReadString('\n')
	return line == "hello\n"
}

// rest returns what arrives before the connection ends.
func (c clientSocket) rest() (string, error) {
	c.SetReadDeadline(time.Now().Add(time.Second))
	rest, err := io.ReadAll(c.in)
	return string(rest), err
}

var socketHandlers = map[string]func(context.Context, net.Conn, *bufio.Reader){
	"blocks":        func(_ context.Context, conn net.Conn, in *bufio.Reader) { io.Copy(conn, in) },
	"returns early": func(_ context.Context, conn net.Conn, _ *bufio.Reader) { go io.Copy(conn, conn) },
	"waits for its context": func(ctx context.Context, conn net.Conn, in *bufio.Reader) {
		go func() {
			io.Copy(conn, in)
			io.Copy(io.Discard, in) // the error of a read cancels the context
		}()
		<-ctx.Done()
	},
	"polls": func(_ context.Context, conn net.Conn, _ *bufio.Reader) {
		go func() {
			for {
				conn.SetReadDeadline(time.Now().Add(30 * time.Second))
				_, err := io.Copy(conn, conn)
				if timeout, ok := err.(net.Error); !ok || !timeout.Timeout() {
					return
				}
			}
		}()
	},
}

func TestSocketLeavesAFormerOwner(t *testing.T) {
	for name, use := range socketHandlers {
		for event, depart := range departures {
			t.Run(name+"/"+event, func(t *testing.T) {
				inRollout(t, "HTTP1", upgraded(use), func(s *rollout) {
					sockets := []clientSocket{s.upgrade(s.old, "/", ""), s.upgrade(s.next, "/", "")}
					time.Sleep(2 * time.Minute)
					if !sockets[0].echoes() || !sockets[1].echoes() || s.send("POST", s.next.url(), "") != "200 old" {
						s.Fatal("an idle socket has not kept its tenant awake")
					}
					go depart(s)
					for range 150 {
						began := time.Now()
						got := s.send("POST", s.next.url(), "")
						if took := time.Since(began); event != "lapse" && (took > time.Second || !strings.HasPrefix(got, "200")) {
							s.Errorf("got %q after %v", got, took)
						}
						time.Sleep(100 * time.Millisecond)
					}
					for _, c := range sockets {
						if _, err := c.rest(); err != nil {
							s.Errorf("a socket is still open: %v", err)
						}
					}
				})
			})
		}
	}
}

func TestHandlerThatOnlyPushesDelaysNoDrain(t *testing.T) {
	inRollout(t, "HTTP1", upgraded(func(_ context.Context, conn net.Conn, _ *bufio.Reader) {
		time.Sleep(time.Minute) // until its next message
		io.WriteString(conn, "message")
	}), func(s *rollout) {
		c, began := s.upgrade(s.old, "/", ""), time.Now()
		s.drain()
		if rest, err := c.rest(); rest != "" || err != nil || time.Since(began) > 6*time.Second {
			s.Errorf("the socket ended with %q and %v after %v", rest, err, time.Since(began))
		}
		time.Sleep(time.Minute) // the handler returns after its request has ended
		s.want(s.send("POST", s.old.url(), ""), "200 next")
	})
}

func TestStaleReadDeadlineClosesNoSocket(t *testing.T) {
	inRollout(t, "HTTP1", upgraded(func(_ context.Context, conn net.Conn, _ *bufio.Reader) {
		conn.SetReadDeadline(time.Now().Add(time.Second))
		time.AfterFunc(3*time.Minute, func() { io.WriteString(conn, "late\n") })
	}), func(s *rollout) {
		c := s.upgrade(s.old, "/", "")
		line, _ := c.in.ReadString('\n')
		s.want(line, "late")
		c.Close()
		time.Sleep(3 * time.Minute)
		if _, open := s.old.Owner("ann"); open {
			s.Error("the dropped socket keeps its tenant awake")
		}
	})
}

func TestLastWordsOfASocket(t *testing.T) {
	const closeFrame = "\x88\x02\x03\xf4"
	for event, want := range map[string]string{"move": closeFrame + "bye", "lapse": closeFrame} {
		inRollout(t, "HTTP1", upgraded(func(ctx context.Context, conn net.Conn, _ *bufio.Reader) {
			<-ctx.Done()
			io.WriteString(conn, closeFrame)
			time.Sleep(400 * time.Millisecond)
			io.WriteString(conn, "bye")
			time.Sleep(200 * time.Millisecond)
			io.WriteString(conn, "too late")
		}), func(s *rollout) {
			c := s.upgrade(s.old, "/", "")
			departures[event](s)
			time.Sleep(2 * holder.DefaultTTL)
			if got, err := c.rest(); got != want || err != nil {
				s.Errorf("%s: got %q, %v; want %q", event, got, err, want)
			}
		})
	}
}

func TestDroppedSocketLetsItsTenantSleep(t *testing.T) {
	handlers := map[string]func(context.Context, net.Conn, *bufio.Reader){
		"never reads": func(context.Context, net.Conn, *bufio.Reader) {},
		"keeps writing": func(_ context.Context, conn net.Conn, _ *bufio.Reader) {
			go func() {
				for range 200 {
					time.Sleep(time.Second)
					io.WriteString(conn, "tick")
				}
			}()
		},
	}
	for name, use := range socketHandlers {
		handlers[name] = use
	}
	for name, use := range handlers {
		for _, goodbye := range []string{"", "bye"} {
			t.Run(name+"/"+goodbye, func(t *testing.T) {
				inRollout(t, "HTTP1", upgraded(use), func(s *rollout) {
					c := s.upgrade(s.old, "/", "")
					time.Sleep(time.Second)
					io.WriteString(c, goodbye)
					c.Close()
					time.Sleep(5 * time.Minute)
					if owner, ok := s.old.Owner("ann"); ok {
						s.Errorf("the tenant is still open on %s", owner.Replica)
					}
				})
			})
		}
	}
}

func TestSocketOutlivesItsContext(t *testing.T) {
	inRollout(t, "HTTP1", upgraded(func(ctx context.Context, conn net.Conn, _ *bufio.Reader) {
		context.AfterFunc(ctx, func() { io.Copy(conn, conn) }) // as in net/http, that is when the handler returns
	}), func(s *rollout) {
		plain, limited := s.upgrade(s.old, "/", "early\n"), s.upgrade(s.old, "/?timeout", "")
		time.Sleep(time.Minute)
		plain.SetDeadline(time.Now().Add(time.Second))
		if early, _ := plain.in.ReadString('\n'); early != "early\n" || !plain.echoes() {
			s.Errorf("the socket does not echo; its first line is %q", early)
		}
		if !limited.echoes() {
			s.Error("the timeout of middleware has closed the socket")
		}
		s.drain()
		if _, err := limited.rest(); err != nil {
			s.Errorf("the socket has outlived its tenant: %v", err)
		}
	})
}

func TestHalfClosedSocketGetsItsReply(t *testing.T) {
	s := newService(t)
	s.handshake = true
	s.configure = func(c *fleet.Config[string]) { c.Patience = 100 * time.Millisecond }
	s.routes = func(r *replica) http.Handler {
		return r.Handle(ann, func(w http.ResponseWriter, _ *http.Request, _ string) error {
			conn, _, err := http.NewResponseController(w).Hijack()
			go func() {
				defer conn.Close()
				io.WriteString(conn, "?")
				io.Copy(io.Discard, conn)
				time.Sleep(500 * time.Millisecond)
				io.WriteString(conn, "reply")
			}()
			return err
		})
	}
	owner := s.join("owner")
	s.await("the tenant is open", func() bool {
		return owner.Do(t.Context(), "ann", func(context.Context, string) error { return nil }) == nil
	})
	conn := must(net.Dial("tcp", owner.addr)).(*net.TCPConn)
	defer conn.Close()
	io.WriteString(conn, "GET / HTTP/1.1\r\nHost: x\r\n\r\n")
	must(conn.Read(make([]byte, 1)))
	conn.CloseWrite()
	s.want(string(must(io.ReadAll(conn))), "reply")
}

func TestSocketKeepsItsTypeAndEndsWithItsTenant(t *testing.T) {
	for name, c := range map[string]struct {
		listener, secure bool
		want             string
	}{
		"plain":               {want: "*net.TCPConn"},
		"TLS":                 {secure: true, want: "*tls.Conn"},
		"TLS on the listener": {listener: true, secure: true, want: "*tls.Conn"},
		"on the listener":     {listener: true, want: "*httpproxy.socket"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newService(t)
			var lease *holder.Lease
			s.configure = func(c *fleet.Config[string]) {
				c.Sync = func(_ string, ctx context.Context) error { return ctx.Err() }
			}
			owner := s.own(s.join("owner"))
			must(owner.Route(t.Context(), fleet.Call[string]{Tenant: "ann", Serve: func(_ context.Context, _ string, l *holder.Lease) error {
				lease = l
				return nil
			}}))
			var conn net.Conn
			requests := make(chan context.Context, 1)
			server := httptest.NewUnstartedServer(owner.Handle(ann, func(w http.ResponseWriter, r *http.Request, _ string) (err error) {
				conn, _, err = http.NewResponseController(w).Hijack()
				requests <- r.Context()
				return err
			}))
			if c.listener {
				server.Listener = owner.Listener(server.Listener)
			}
			if c.secure {
				server.StartTLS()
			} else {
				server.Start()
			}
			defer server.Close()
			s.client = server.Client()
			result := make(chan string, 1)
			go func() { result <- s.send("POST", server.URL, "") }()
			ctx := <-requests
			<-ctx.Done() // the server cancels it when Handle has returned
			s.want(fmt.Sprintf("%T", conn), c.want)
			if err := fleet.BeforeSend(ctx); err != nil {
				t.Errorf("BeforeSend after the handler: %v", err)
			}
			if err := lease.Release(t.Context()); err != nil {
				t.Fatal(err)
			}
			if c.listener {
				io.WriteString(conn, "HTTP/1.1 204 No Content\r\n\r\n")
			}
			s.want(<-result, "error: ")
		})
	}
}
