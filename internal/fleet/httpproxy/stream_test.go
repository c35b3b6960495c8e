package httpproxy_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/textproto"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/fleet/httpproxy"
)

type gate struct {
	httpproxy.Gate
	err error
}

func (g *gate) AssertHeld() error { return g.err }
func (*gate) Cancellation() error { return nil }
func (*gate) MarkFiniteStream()   {}

// A lease that lapses and resumes must not leave a complete-looking response with a hole.
func TestStreamWithAHole(t *testing.T) {
	var lease gate
	sent := httptest.NewRecorder()
	x := new(httpproxy.Proxy).Receive(sent, httptest.NewRequest("GET", "/", nil), ann)
	defer x.Close()
	err := x.Serve(t.Context(), &lease, func(w http.ResponseWriter, _ *http.Request) error {
		io.WriteString(w, "row-1 ")
		w.(http.Flusher).Flush()
		lease.err = tenure.ErrFenced
		io.WriteString(w, "row-2 ")
		lease.err = nil
		io.WriteString(w, "row-3")
		return nil
	})
	if !errors.Is(err, tenure.ErrFenced) || sent.Body.String() != "row-1 " {
		t.Errorf("sent %q with error %v, want only the first row and ErrFenced", sent.Body, err)
	}
}

func TestFullDuplex(t *testing.T) {
	// A transport that waits for status 100 drops the body if the response starts
	// first. The delay makes that likely, and the rounds make it almost certain.
	slow := &httptrace.ClientTrace{Wait100Continue: func() { time.Sleep(20 * time.Millisecond) }}
	s := newService(t)
	s.client.Timeout = time.Minute
	s.routes = scenario{
		middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			next.ServeHTTP(w, r.WithContext(httptrace.WithClientTrace(r.Context(), slow)))
		},
		serve: func(w http.ResponseWriter, r *http.Request) error {
			control := http.NewResponseController(w)
			control.EnableFullDuplex()
			control.Flush()
			lines := bufio.NewScanner(r.Body)
			for lines.Scan() {
				io.WriteString(w, lines.Text()+"!\n")
				control.Flush()
			}
			return lines.Err()
		},
	}.handler
	_, entry := s.start()
	for range 20 {
		body, say := io.Pipe()
		response := must(s.client.Post(entry.url(), "text/plain", body))
		defer response.Body.Close()
		replies := bufio.NewReader(response.Body)
		for _, word := range []string{"one", "two"} {
			io.WriteString(say, word+"\n")
			s.want(must(replies.ReadString('\n')), word+"!")
		}
		say.Close()
		if _, err := replies.ReadByte(); err != io.EOF {
			t.Errorf("the response ended with %v", err)
		}
	}
}

// echoLines reads in its own goroutine, which waits for the second line when the response starts.
func echoLines(w http.ResponseWriter, r *http.Request) error {
	control := http.NewResponseController(w)
	control.EnableFullDuplex()
	lines := make(chan string, 2)
	go func() {
		defer close(lines)
		for scanner := bufio.NewScanner(r.Body); scanner.Scan(); {
			lines <- scanner.Text()
		}
	}()
	for line := range lines {
		time.Sleep(20 * time.Millisecond)
		io.WriteString(w, line[:3]+"!\n")
		control.Flush()
	}
	return nil
}

// With Expect on the hop, these requests hang on Go 1.26.11 and newer.
func TestResponseStartsWhileAnotherGoroutineReads(t *testing.T) {
	limit := before(func(w http.ResponseWriter, r *http.Request) { r.Body = http.MaxBytesReader(w, r.Body, 1<<30) })
	for name, c := range map[string]struct {
		scenario
		length  int64
		gateway bool
	}{
		"streamed":        {},
		"large":           {length: 2 << 20},
		"limited":         {scenario: scenario{middleware: limit}},
		"through gateway": {gateway: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newService(t)
			s.client.Timeout = time.Minute
			c.serve = echoLines
			s.routes = func(r *replica) http.Handler {
				next := c.handler(r)
				return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
					if req.Header["Expect"] != nil {
						t.Error("the hop has added Expect")
					}
					next.ServeHTTP(w, req)
				})
			}
			s.own(s.join("owner"))
			if c.gateway {
				s.configure = func(cfg *fleet.Config[string]) { cfg.Open = nil }
			}
			body, say := io.Pipe()
			defer say.Close()
			request := must(http.NewRequest("POST", s.join("entry").url(), body))
			request.ContentLength = c.length
			padding := strings.Repeat(".", 16<<10) + "\n" // transports buffer a body of known length
			go io.WriteString(say, "one"+padding+padding[:8<<10])
			response := must(s.client.Do(request))
			defer response.Body.Close()
			s.want(must(bufio.NewReader(response.Body).ReadString('\n')), "one!")
		})
	}
}

// An upload does not wait for an admission that the owner cannot send.
func TestUploadReachesMiddlewareThatHidesTheHandler(t *testing.T) {
	buffer := before(func(_ http.ResponseWriter, r *http.Request) {
		r.Body = io.NopCloser(bytes.NewReader(must(io.ReadAll(r.Body))))
	})
	timeout := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		http.TimeoutHandler(next, time.Hour, "").ServeHTTP(w, r)
	}
	large := strings.Repeat("x", 2<<20)
	for name, c := range map[string]scenario{
		"buffered":         {middleware: buffer},
		"buffered-chunked": {middleware: buffer, chunked: true},
		"hidden-writer":    {middleware: timeout, chunked: true},
	} {
		s := newService(t)
		s.configure = func(c *fleet.Config[string]) { c.Patience = time.Hour }
		s.client.Timeout = time.Minute
		s.routes, c.body = c.handler, large
		_, entry := s.start()
		s.want(c.observe(s, entry, name), "200", digest(strings.NewReader(large)))
	}
}

// A dropsContinue is a proxy that passes status 100 on only if the request asks for it.
type dropsContinue struct{ *http.Transport }

func (d dropsContinue) RoundTrip(r *http.Request) (*http.Response, error) {
	//lint:ignore SA1008 The hop sets this key in lower case, which hides it from the transport.
	if trace := httptrace.ContextClientTrace(r.Context()); trace != nil && r.Header["expect"] == nil {
		trace.Got1xxResponse = nil
	}
	return d.Transport.RoundTrip(r)
}

func TestUploadThroughAProxyThatDropsTheAdmission(t *testing.T) {
	s := newService(t)
	s.configure = func(c *fleet.Config[string]) { c.Patience, c.Transport = time.Hour, dropsContinue{new(http.Transport)} }
	s.client.Timeout = time.Minute
	s.routes = scenario{}.handler
	_, entry := s.start()
	for _, body := range []string{"small", strings.Repeat("x", 2<<20)} {
		s.want(scenario{body: body, chunked: true}.observe(s, entry, "x"), "200", digest(strings.NewReader(body)))
	}
}

// A firstStatus is middleware that takes any status for the final one.
type firstStatus struct {
	http.ResponseWriter
	sent bool
}

func (w *firstStatus) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *firstStatus) WriteHeader(status int) {
	if !w.sent {
		w.ResponseWriter.WriteHeader(status)
	}
	w.sent = true
}

func TestUploadIsRequestedBeforeTheResponseStarts(t *testing.T) {
	const size = 2 << 20
	for _, wrap := range []bool{false, true} {
		var requests atomic.Int32
		trace := &httptrace.ClientTrace{Got1xxResponse: func(int, textproto.MIMEHeader) error {
			requests.Add(1)
			return nil
		}}
		counting := scenario{
			middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				r = r.WithContext(httptrace.WithClientTrace(r.Context(), trace))
				r.Body = http.MaxBytesReader(w, r.Body, size)
				next.ServeHTTP(&firstStatus{ResponseWriter: w}, r)
			},
			serve: func(w http.ResponseWriter, r *http.Request) error {
				w.WriteHeader(http.StatusAccepted)
				http.NewResponseController(w).Flush()
				n, err := io.Copy(io.Discard, r.Body)
				fmt.Fprint(w, n, err)
				return nil
			},
		}
		s := newService(t)
		s.routes = counting.handler
		if wrap {
			s.routes = func(r *replica) http.Handler { return r.Wrap(counting.handler(r)) }
		}
		_, entry := s.start()
		s.want(s.send("POST", entry.url(), ""), "202 0 <nil>") // the entry learns that the owner supports Expect
		s.want(s.send("POST", entry.url(), strings.Repeat("x", size)), fmt.Sprint("202 ", size, " <nil>"))
		if got := requests.Load(); got != 1 {
			t.Errorf("with Wrap %t, the owner sent status 100 %d times, want once", wrap, got)
		}
	}
}

// The owner rejects an upload part of the way through, and closes the connection.
func TestUploadRejectedEarly(t *testing.T) {
	s := newService(t)
	s.routes = scenario{serve: func(w http.ResponseWriter, r *http.Request) error {
		io.CopyN(io.Discard, r.Body, 100_000)
		http.Error(w, "over quota", http.StatusInsufficientStorage)
		return nil
	}}.handler
	_, entry := s.start()
	body := strings.Repeat("x", 20e6)
	for range 10 {
		s.want(s.send("POST", entry.url(), body), "507 over quota")
	}
}

// The handler closes a body that the sender holds back, and middleware hides the server's writer.
func TestUnreadUploadIsRejectedWithoutDelay(t *testing.T) {
	rejecting := scenario{
		chunked: true, body: "unread",
		middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			next.ServeHTTP(struct{ http.ResponseWriter }{w}, r)
		},
		serve: func(w http.ResponseWriter, r *http.Request) error {
			r.Body.Close()
			http.Error(w, "over quota", http.StatusInsufficientStorage)
			return nil
		},
	}
	s := newService(t)
	s.configure = func(c *fleet.Config[string]) { c.Patience = time.Hour }
	s.client.Timeout = time.Minute
	s.routes = rejecting.handler
	_, entry := s.start()
	s.want(rejecting.observe(s, entry, "x"), "507", "over quota")
}

// Bytes sent with the request, and a half-close, cross an upgraded connection.
func TestUpgrade(t *testing.T) {
	s := newService(t)
	s.routes = scenario{serve: func(w http.ResponseWriter, _ *http.Request) error {
		conn, buffered, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return err
		}
		defer conn.Close()
		io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
		said, err := io.ReadAll(buffered)
		conn.Write(said)
		return err
	}}.handler
	_, entry := s.start()
	conn := must(net.Dial("tcp", entry.addr)).(*net.TCPConn)
	defer conn.Close()
	io.WriteString(conn, "POST / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\nearly ")
	in := bufio.NewReader(conn)
	if response := must(http.ReadResponse(in, nil)); response.StatusCode != 101 || len(response.Header) != 2 {
		t.Fatalf("got %s with %v", response.Status, response.Header)
	}
	io.WriteString(conn, "late")
	conn.CloseWrite()
	s.want(string(must(io.ReadAll(in))), "early late")
}

func TestForwardedStreamDoesNotBlockShutdown(t *testing.T) {
	s := newService(t)
	s.configure = impatient
	s.routes = scenario{serve: func(w http.ResponseWriter, r *http.Request) error {
		w.(http.Flusher).Flush()
		<-r.Context().Done()
		return nil
	}}.handler
	_, entry := s.start()
	response := must(s.client.Get(entry.url()))
	defer response.Body.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if err := errors.Join(entry.Drain(ctx), entry.server.Shutdown(ctx)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(response.Body); err == nil {
		t.Error("the interrupted stream ended as a complete one")
	}
}
