package fleet_test

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
)

// This file tests how a request's connection affects the tenant, and later requests on that connection.

// Goal: a client that stalls while it sends or reads does not delay a move for longer than other requests
// wait.
func stalledClient(t *testing.T) {
	for _, request := range []string{
		"POST /tenant-0000 HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\nhello",
		"GET /answer/2000000 HTTP/1.1\r\nHost: x\r\n\r\n", // This response is sent in pieces.
		"GET /answer/500000 HTTP/1.1\r\nHost: x\r\n\r\n",
	} {
		inWorld(t, 2, 1, asIs, func(w *world, all []*replica) {
			owner := w.owner(all, w.names[0])
			to := all[(slices.Index(all, owner)+1)%2]
			owner.mux.Handle("GET /answer/{size}", owner.Handle(func(*http.Request) string { return w.names[0] }, func(w http.ResponseWriter, req *http.Request, _ *book) error {
				size, err := strconv.Atoi(req.PathValue("size"))
				if err == nil {
					_, err = w.Write(make([]byte, size))
				}
				return err
			}))
			conn, err := w.dial(w.Context(), "", owner.name+":80")
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if _, err := io.WriteString(conn, request); err != nil {
				t.Error(err)
			}
			time.Sleep(time.Second)
			if err := fleet.Cordon(w.Context(), w.store, "books", owner.name); err != nil {
				t.Error(err)
			}
			time.Sleep(100 * time.Millisecond)
			if status, answer := to.post(w.names[0]); status != 200 || answer != "hello at "+to.name {
				t.Errorf("beside %.20q a request is answered with %d %s", request, status, answer)
			}
		})
	}
}

// Goal: a stalled upload does not block its tenant when net/http itself waits for the rest of the body. It
// does so before the first byte of a stream, and when the handler closes the body.
func stalledBody(t *testing.T) {
	for _, how := range []string{"flush", "large", "close"} {
		t.Run(how, func(t *testing.T) {
			inWorld(t, 2, 1, asIs, func(w *world, all []*replica) {
				owner := w.owner(all, w.names[0])
				to := all[(slices.Index(all, owner)+1)%2]
				owner.mux.Handle("POST /stall/{how}", owner.Handle(func(*http.Request) string { return w.names[0] }, func(w http.ResponseWriter, req *http.Request, _ *book) error {
					switch how {
					case "flush":
						return http.NewResponseController(w).Flush()
					case "large":
						_, err := w.Write(make([]byte, 2_000_000))
						return err
					}
					defer req.Body.Close() // as many handlers do
					return nil
				}))
				conn, err := w.dial(w.Context(), "", owner.name+":80")
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				if _, err := io.WriteString(conn, "POST /stall/x HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\nhello"); err != nil {
					t.Error(err)
				}
				time.Sleep(time.Second)
				if err := fleet.Cordon(w.Context(), w.store, "books", owner.name); err != nil {
					t.Error(err)
				}
				time.Sleep(100 * time.Millisecond)
				if status, answer := to.post(w.names[0]); status != 200 || answer != "hello at "+to.name {
					t.Errorf("a request beside it is answered with %d %s", status, answer)
				}
			})
		})
	}
}

// Goal: after a cancelled request, the connection is either closed or fully usable, whatever the handler does
// with the request and the response.
func connectionOutlivesLastWords(t *testing.T) {
	const post = "POST /late/x HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello"
	for how, c := range map[string]struct {
		request string
		then    func(w http.ResponseWriter, req *http.Request)
	}{
		"a GET's first flush": {"GET /late/x HTTP/1.1\r\nHost: x\r\n\r\n", func(w http.ResponseWriter, _ *http.Request) { _ = http.NewResponseController(w).Flush() }},
		"the body is read":    {post, func(_ http.ResponseWriter, req *http.Request) { _, _ = io.ReadAll(req.Body) }},
		"the body is closed":  {post, func(_ http.ResponseWriter, req *http.Request) { _ = req.Body.Close() }},
		"it was read before":  {strings.Replace(post, "late", "read", 1), func(_ http.ResponseWriter, req *http.Request) { _, _ = io.Copy(io.Discard, req.Body) }},
	} {
		t.Run(how, func(t *testing.T) {
			inWorld(t, 2, 1, asIs, func(w *world, all []*replica) {
				owner := w.owner(all, w.names[0])
				owner.mux.Handle("/{when}/x", owner.Handle(func(*http.Request) string { return w.names[0] }, func(w http.ResponseWriter, req *http.Request, _ *book) error {
					if req.PathValue("when") == "read" {
						if _, err := io.ReadAll(req.Body); err != nil {
							return err
						}
					}
					<-req.Context().Done()
					c.then(w, req)
					time.Sleep(time.Millisecond)
					return nil
				}))
				owner.mux.HandleFunc("GET /alive", func(_ http.ResponseWriter, req *http.Request) {
					if err := req.Context().Err(); err != nil {
						t.Errorf("the next request on the connection begins with a context that has ended: %v", err)
					}
				})
				conn, err := w.dial(w.Context(), "", owner.name+":80")
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				time.AfterFunc(time.Second, func() {
					if err := fleet.Cordon(w.Context(), w.store, "books", owner.name); err != nil {
						t.Error(err)
					}
				})
				answers := bufio.NewReader(conn)
				for _, request := range []string{c.request, "GET /alive HTTP/1.1\r\nHost: x\r\n\r\n"} {
					if _, err := io.WriteString(conn, request); err != nil {
						t.Log("the connection was closed, which is as good:", err)
						return
					}
					response, err := http.ReadResponse(answers, nil)
					if err != nil {
						t.Log("the connection was closed, which is as good:", err)
						return
					}
					_, _ = io.Copy(io.Discard, response.Body)
					response.Body.Close()
					if response.Close {
						return
					}
				}
			})
		})
	}
}

// Goal: a read of a closed body does not report that the whole body has been read.
func closedBody(t *testing.T) {
	inWorld(t, 1, 1, asIs, func(w *world, all []*replica) {
		all[0].mux.Handle("POST /closed/x", all[0].Handle(func(*http.Request) string { return w.names[0] }, func(_ http.ResponseWriter, req *http.Request, _ *book) error {
			_ = req.Body.Close()
			if _, err := io.ReadAll(req.Body); !errors.Is(err, http.ErrBodyReadAfterClose) {
				t.Errorf("reading on: %v", err)
			}
			return nil
		}))
		conn, err := w.dial(w.Context(), "", all[0].name+":80")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := io.WriteString(conn, "POST /closed/x HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello"); err != nil {
			t.Fatal(err)
		}
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil || response.StatusCode != http.StatusOK {
			t.Fatalf("%+v, %v", response, err)
		}
		response.Body.Close()
	})
}

// dialLate connects to a handler over a connection on which a deadline of "now" takes effect a moment late,
// as when the goroutine that sets it waits for a CPU.
func dialLate(handler http.Handler) net.Conn {
	client, server := net.Pipe()
	l := make(accepted, 1)
	l <- lateConn{server}
	close(l)
	go http.Serve(l, handler)
	return client
}

type lateConn struct{ net.Conn }

func (c lateConn) SetReadDeadline(t time.Time) error {
	if ago := time.Since(t); ago >= 0 && ago < time.Minute { // This excludes net/http's own deadlines.
		time.Sleep(time.Millisecond)
	}
	return c.Conn.SetReadDeadline(t)
}

// Bytes of a body that arrive after the response must not be parsed as a new request.
func TestRestOfABodyIsNoRequest(t *testing.T) {
	const rest = "GET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"
	for _, how := range []string{"limited", "duplex"} {
		t.Run(how, func(t *testing.T) {
			inWorld(t, 2, 1, asIs, func(w *world, all []*replica) {
				owner := w.owner(all, w.names[0])
				inner := owner.Handle(func(*http.Request) string { return w.names[0] }, func(w http.ResponseWriter, req *http.Request, _ *book) error {
					if how == "limited" {
						defer req.Body.Close() // as many handlers do
						return nil
					}
					if err := http.NewResponseController(w).EnableFullDuplex(); err != nil {
						return err
					}
					_, err := io.ReadAll(req.Body)
					return err
				})
				owner.mux.HandleFunc("POST /upload/x", func(w http.ResponseWriter, req *http.Request) {
					if how == "limited" {
						req.Body = http.MaxBytesReader(w, req.Body, 1<<20) // as many services do around all handlers
					}
					inner.ServeHTTP(w, req)
				})
				owner.mux.HandleFunc("GET /smuggled", func(http.ResponseWriter, *http.Request) {
					t.Error("the rest of a body was served as a request")
				})
				conn, err := w.dial(w.Context(), "", owner.name+":80")
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				time.AfterFunc(time.Second, func() {
					if err := fleet.Cordon(w.Context(), w.store, "books", owner.name); err != nil {
						t.Error(err)
					}
				})
				length := "Content-Length: 40\r\n\r\n" // hello and the rest
				if len("hello"+rest) != 40 {
					t.Fatal(len("hello" + rest))
				}
				if _, err := io.WriteString(conn, "POST /upload/x HTTP/1.1\r\nHost: x\r\n"+length+"hello"); err != nil {
					t.Fatal(err)
				}
				answers := bufio.NewReader(conn)
				response, err := http.ReadResponse(answers, nil)
				if err != nil {
					t.Fatal(err)
				}
				_, _ = io.Copy(io.Discard, response.Body)
				t.Log(response.Status, "closes:", response.Close)
				go io.Copy(io.Discard, answers)
				_, _ = io.WriteString(conn, rest) // fails if the connection was closed, which is right
				time.Sleep(time.Second)
			})
		})
	}
}

// The last bytes of a body come at the moment at which the request's context ends: the next
// request on the connection has a context of its own, or the connection is closed.
func TestLastBytesAtTheEnd(t *testing.T) {
	inWorld(t, 2, 1, asIs, func(w *world, all []*replica) {
		owner := w.owner(all, w.names[0])
		conn := dialLate(owner.mux)
		defer conn.Close()
		owner.mux.Handle("POST /last/x", owner.Handle(func(*http.Request) string { return w.names[0] }, func(_ http.ResponseWriter, req *http.Request, _ *book) error {
			defer context.AfterFunc(req.Context(), func() { _, _ = io.WriteString(conn, "lo") })()
			body, err := io.ReadAll(req.Body)
			t.Logf("%q, %v", body, err)
			time.Sleep(10 * time.Millisecond)
			return err
		}))
		owner.mux.HandleFunc("GET /alive", func(_ http.ResponseWriter, req *http.Request) {
			if err := req.Context().Err(); err != nil {
				t.Errorf("the next request on the connection begins with a context that has ended: %v", err)
			}
		})
		time.AfterFunc(time.Second, func() {
			if err := fleet.Cordon(w.Context(), w.store, "books", owner.name); err != nil {
				t.Error(err)
			}
		})
		answers := bufio.NewReader(conn)
		for _, request := range []string{"POST /last/x HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhel", "GET /alive HTTP/1.1\r\nHost: x\r\n\r\n"} {
			if _, err := io.WriteString(conn, request); err != nil {
				t.Log("the connection was closed, which is as good:", err)
				return
			}
			response, err := http.ReadResponse(answers, nil)
			if err != nil {
				t.Log("the connection was closed, which is as good:", err)
				return
			}
			_, _ = io.Copy(io.Discard, response.Body)
			response.Body.Close()
			if response.Close {
				return
			}
		}
	})
}

// A stalled client does not block its tenant when the request runs locally after a failed attempt to forward
// it. The handler closes the body, and begins to respond.
func TestClosedAfterPassingInVain(t *testing.T) {
	inWorld(t, 2, 1, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			// The owner gives up the tenant just as the request is forwarded to it.
			c.Transport = roundTripper(func(r *http.Request) (*http.Response, error) {
				if err := fleet.Cordon(w.Context(), w.store, "books", strings.TrimSuffix(r.URL.Host, ":80")); err != nil {
					return nil, err
				}
				answer := httptest.NewRecorder()
				answer.Header().Set("Tenure-Fleet-Undone", "1")
				answer.WriteHeader(http.StatusMisdirectedRequest)
				return answer.Result(), nil
			})
		}
	}, func(w *world, all []*replica) {
		owner := w.owner(all, w.names[0])
		to := all[(slices.Index(all, owner)+1)%2]
		var served atomic.Bool
		to.mux.Handle("POST /close/x", to.Handle(func(*http.Request) string { return w.names[0] }, func(w http.ResponseWriter, req *http.Request, _ *book) error {
			served.Store(true)
			_ = req.Body.Close()
			return http.NewResponseController(w).Flush()
		}))
		conn, err := w.dial(w.Context(), "", to.name+":80")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		go io.Copy(io.Discard, conn)
		if _, err := io.WriteString(conn, "POST /close/x HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\nhello"); err != nil {
			t.Error(err)
		}
		time.Sleep(3 * time.Second)
		if !served.Load() {
			t.Fatal("the request has not come back: the test proves nothing")
		}
		if err := errors.Join(fleet.Uncordon(w.Context(), w.store, "books", owner.name), fleet.Cordon(w.Context(), w.store, "books", to.name)); err != nil {
			t.Error(err)
		}
		time.Sleep(100 * time.Millisecond)
		if status, answer := owner.post(w.names[0]); status != 200 || answer != "hello at "+owner.name {
			t.Errorf("a request beside it is answered with %d %s", status, answer)
		}
	})
}

// In normal operation, without any move, a connection is kept.
func TestConnectionIsKept(t *testing.T) {
	inWorld(t, 2, 1, asIs, func(w *world, all []*replica) {
		owner := w.owner(all, w.names[0])
		name := func(*http.Request) string { return w.names[0] }
		owner.mux.Handle("/plain/x", owner.Handle(name, func(w http.ResponseWriter, r *http.Request, _ *book) error {
			_, err := io.ReadAll(r.Body)
			if err == nil {
				_, err = io.WriteString(w, "ok")
			}
			return err
		}))
		owner.mux.Handle("/flush/x", owner.Handle(name, func(w http.ResponseWriter, r *http.Request, _ *book) error {
			if _, err := io.ReadAll(r.Body); err != nil {
				return err
			}
			_, _ = io.WriteString(w, "ok")
			return http.NewResponseController(w).Flush()
		}))
		owner.mux.Handle("/flushunread/x", owner.Handle(name, func(w http.ResponseWriter, r *http.Request, _ *book) error {
			_, _ = io.WriteString(w, "ok")
			return http.NewResponseController(w).Flush()
		}))
		for _, request := range []string{
			"GET /plain/x HTTP/1.1\r\nHost: x\r\n\r\n",
			"POST /plain/x HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello",
			"GET /flush/x HTTP/1.1\r\nHost: x\r\n\r\n",
			"GET /flushunread/x HTTP/1.1\r\nHost: x\r\n\r\n",
			"POST /flush/x HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello",
		} {
			conn, err := w.dial(w.Context(), "", owner.name+":80")
			if err != nil {
				t.Fatal(err)
			}
			if _, err := io.WriteString(conn, request); err != nil {
				t.Fatal(err)
			}
			response, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil {
				t.Fatal(err)
			}
			_, _ = io.Copy(io.Discard, response.Body)
			if response.Close {
				t.Errorf("%.25q: %d, and the connection is closed", request, response.StatusCode)
			}
			conn.Close()
		}
	})
}

type noHijack struct{ http.ResponseWriter }

// A handler whose Hijack fails can still respond with its own status.
func TestFailedHijack(t *testing.T) {
	inWorld(t, 2, 1, asIs, func(w *world, all []*replica) {
		owner := w.owner(all, w.names[0])
		inner := owner.Handle(func(*http.Request) string { return w.names[0] }, func(w http.ResponseWriter, r *http.Request, _ *book) error {
			if _, _, err := http.NewResponseController(w).Hijack(); err != nil {
				http.Error(w, err.Error(), http.StatusNotImplemented)
			}
			return nil
		})
		owner.mux.HandleFunc("/hijack/x", func(w http.ResponseWriter, r *http.Request) { inner.ServeHTTP(noHijack{w}, r) })
		conn, err := w.dial(w.Context(), "", owner.name+":80")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, "GET /hijack/x HTTP/1.1\r\nHost: x\r\n\r\n")
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.Copy(io.Discard, response.Body)
		if response.StatusCode != 501 {
			t.Errorf("answered with %s, want 501", response.Status)
		}
	})
}
