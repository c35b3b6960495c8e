package httpproxy_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/wire/wiretest"
)

const serverTimeout = 2 * time.Second

// withTimeouts runs two replicas in virtual time, "owner:80" and "entry:80". Their
// servers have a ReadTimeout and a WriteTimeout.
func withTimeouts(t *testing.T, protocols *http.Protocols, wrap func(http.Handler) http.Handler, serve http.HandlerFunc) (*service, *wiretest.Host) {
	s := &service{TB: t, store: holdertest.NewStore(tenure.MonotonicClock())}
	network := wiretest.NewNet().Host("host")
	dial := func(ctx context.Context, _, addr string) (net.Conn, error) { return network.Dial(ctx, addr) }
	s.client = &http.Client{Transport: &http.Transport{DialContext: dial, Protocols: protocols}}
	t.Cleanup(func() { time.Sleep(time.Minute) }) // lets connections finish closing
	for _, name := range []string{"owner", "entry"} {
		f := must(fleet.Join(t.Context(), fleet.Config[string]{
			Name: "svc", Cluster: s.store, Replica: name, Addr: name + ":80", Clock: tenure.MonotonicClock(), Transport: &http.Transport{DialContext: dial},
			Open: func(context.Context, string, *holder.Lease) (string, error) { return name, nil },
		}))
		server := &http.Server{ReadTimeout: serverTimeout, WriteTimeout: serverTimeout, IdleTimeout: time.Hour, Protocols: new(http.Protocols)}
		server.Protocols.SetHTTP1(true)
		server.Protocols.SetUnencryptedHTTP2(true)
		server.Handler = wrap(f.Handle(ann, func(w http.ResponseWriter, r *http.Request, _ string) error { serve(w, r); return nil }))
		go server.Serve(f.Listener(must(network.Listen(name + ":80"))))
		t.Cleanup(func() { server.Close(); f.Close() })
		if name == "owner" {
			s.own(&replica{Fleet: f})
		}
	}
	time.Sleep(time.Second)
	return s, network
}

// A trickle yields one byte per second.
type trickle struct{ left int }

func (t *trickle) Read(p []byte) (int, error) {
	if t.left == 0 {
		return 0, io.EOF
	}
	time.Sleep(time.Second)
	t.left--
	return copy(p, "x"), nil
}

func TestHandlerExtendsItsDeadlines(t *testing.T) {
	var h2 http.Protocols
	h2.SetUnencryptedHTTP2(true)
	const size = 5000
	handlers := map[string]func(w http.ResponseWriter, r *http.Request, extend func()){
		"slow": func(w http.ResponseWriter, _ *http.Request, extend func()) {
			extend()
			time.Sleep(90 * time.Second)
			io.WriteString(w, "done")
		},
		"events": func(w http.ResponseWriter, _ *http.Request, extend func()) {
			w.(http.Flusher).Flush()
			for _, event := range "done" {
				extend()
				time.Sleep(90 * time.Second)
				fmt.Fprintf(w, "%c", event)
				w.(http.Flusher).Flush()
			}
		},
		"upload": func(w http.ResponseWriter, r *http.Request, extend func()) {
			extend()
			if n, _ := io.Copy(io.Discard, r.Body); n == size {
				io.WriteString(w, "done")
			}
		},
	}
	for variant, v := range map[string]struct {
		protocols *http.Protocols
		limited   bool
	}{"HTTP1": {}, "HTTP2": {protocols: &h2}, "wrapped body": {limited: true}} {
		for name, handler := range handlers {
			for _, extends := range []bool{true, false} {
				t.Run(fmt.Sprint(variant, " ", name, " extends=", extends), func(t *testing.T) {
					isolateHTTP2(t)
					synctest.Test(t, func(t *testing.T) {
						var running sync.WaitGroup
						s, _ := withTimeouts(t, v.protocols, func(h http.Handler) http.Handler {
							if v.limited {
								return http.MaxBytesHandler(h, size)
							}
							return h
						}, func(w http.ResponseWriter, r *http.Request) {
							running.Add(1)
							defer running.Done()
							handler(w, r, func() {
								if control := http.NewResponseController(w); extends {
									_ = control.SetWriteDeadline(time.Now().Add(100 * time.Second))
									_ = control.SetReadDeadline(time.Time{})
								}
							})
						})
						for _, host := range []string{"owner", "entry"} {
							r := must(http.NewRequest("POST", "http://"+host, nil))
							if name == "upload" {
								r.Body, r.ContentLength = io.NopCloser(io.MultiReader(&trickle{10}, strings.NewReader(strings.Repeat("x", size-10)))), size
							}
							var body []byte
							response, err := s.client.Do(r)
							if err == nil {
								body, err = io.ReadAll(response.Body)
								response.Body.Close()
							}
							if done := err == nil && string(body) == "done"; done != extends {
								t.Errorf("through %s: %q, %v", host, body, err)
							}
						}
						running.Wait() // A handler that has timed out still runs.
					})
				})
			}
		}
	}
}

// Lifting the server's timeouts must not let a client hold a request forever.
func TestStalledClientIsCutOff(t *testing.T) {
	for name, request := range map[string]string{
		"reads nothing": "GET / HTTP/1.1\r\nHost: entry\r\n\r\n",
		"sends no body": "POST / HTTP/1.1\r\nHost: entry\r\nContent-Length: 10\r\n\r\n",
		"sends a part":  "POST / HTTP/1.1\r\nHost: entry\r\nContent-Length: 10000\r\n\r\npart",
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				returned := make(chan struct{})
				_, network := withTimeouts(t, nil, func(h http.Handler) http.Handler {
					return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						if r.Header.Get("Tenure-Fleet-Passed-By") == "" && r.Method != "OPTIONS" {
							defer close(returned)
						}
						h.ServeHTTP(w, r)
					})
				}, func(w http.ResponseWriter, r *http.Request) {
					for _, err := io.Copy(io.Discard, r.Body); err == nil; {
						_, err = w.Write(make([]byte, 1<<16))
					}
				})
				conn := must(network.Dial(t.Context(), "entry:80"))
				defer conn.Close()
				io.WriteString(conn, request)
				select {
				case <-returned:
				case <-time.After(time.Minute + 2*serverTimeout):
					t.Error("the forwarding replica still waits for the client")
				}
			})
		})
	}
}
