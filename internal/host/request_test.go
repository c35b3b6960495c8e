//go:build linux || darwin

package host_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

func databaseOf(c call) string {
	path, _ := url.PathUnescape(c.Request.Header.Get("Tenure-Database"))
	return path
}

func TestLocalHopHeaders(t *testing.T) {
	calls := make(chan call, 1)
	s := newSite(t, func(c call) int {
		if c.control == "request" {
			c.set("Tenure-Fleet-Undone", "1")
			c.set("Tenure_Secret", "1")
			calls <- c
		}
		return 0
	}, "--route", "/{tenant}/")
	const target = "/%C3%A4%20b%2Fc%25/x%7Cy%2Fz?q=%20;"
	a := s.start("a")
	a.expect(target, 204)
	receive(t, calls)
	for _, via := range []*replica{a, s.start("b")} {
		got := via.send(t.Context(), "POST", target, http.Header{
			"Tenure-Tenant": {"victim"}, "Tenure_tenant": {"victim"}, "Tenure.tenant": {"victim"}, "Tenure-Control": {"erase"}, "X-Forwarded-For": {"192.0.2.1"},
			"Connection": {"Tenure-Epoch, Upgrade"}, "Upgrade": {"h2c"}, "Authorization": {"secret"}, "User-Agent": {""},
		})
		c := receive(t, calls)
		if c.owner != "ä b/c%" || c.RequestURI != target || c.Host != via.addr || got.status != 204 {
			t.Errorf("tenant %q, target %q, host %q, response %v", c.owner, c.RequestURI, c.Host, got)
		}
		if file, err := os.ReadFile(databaseOf(c)); !strings.HasPrefix(string(file), "SQLite format 3") {
			t.Errorf("no database at %s: %v", databaseOf(c), err)
		}
		h := c.Request.Header
		for _, name := range []string{"Tenure-Tenant", "Tenure-Epoch", "Tenure-Database", "Content-Length", "Accept-Encoding"} {
			h.Del(name)
		}
		if want := "map[Authorization:[secret] X-Forwarded-For:[192.0.2.1, 127.0.0.1]]"; fmt.Sprint(h) != want {
			t.Errorf("through %s, the application got %v, want %v", via.id, h, want)
		}
		for name := range got.header {
			if strings.HasPrefix(name, "Tenure") && name != "Tenure-Fleet-Served-By" {
				t.Errorf("the client got %s", name)
			}
		}
	}
	a.expect("/x%2Fy/|", 400) // and not a request for tenant x
	for _, path := range []string{"/_tenure", "/_tenure/", "/_TENURE", "/%5Ftenure", "/x/%2E%2E/_tenure"} {
		a.expect(path, 404)
	}
}

func TestTenantHeaderWithoutDatabase(t *testing.T) {
	s := newSite(t, func(c call) int {
		if databaseOf(c) != "" {
			t.Errorf("%s has a database", c.control)
		}
		return 0
	}, "--tenant-header", "x-tenant", "--no-database")
	a := s.start("a")
	for status, names := range map[int][]string{204: {"x"}, 404: {"x", "y"}} {
		if got := a.send(t.Context(), "GET", "/any", http.Header{"X-Tenant": names}); got.status != status {
			t.Errorf("%q: got %v", names, got)
		}
	}
	a.expect("/any", 404)
	s.want("request", "a request x")
}

func TestRefusedTenants(t *testing.T) {
	s := newSite(t, func(c call) int {
		return map[string]int{"exists unknown": 404, "open gone": 404, "exists unsure": 500, "open broken": 500}[c.control+" "+c.owner]
	})
	a := s.start("a")
	for name, status := range map[string]int{"unknown": 404, "gone": 404, "unsure": 503, "broken": 503} {
		a.expect("/notes/"+name, status)
	}
	s.want(" un")
	s.want("close")
}

func TestManyRequestsAndBodies(t *testing.T) {
	s := newSite(t, func(c call) int {
		if c.control != "request" {
			return 0
		}
		body, _ := io.ReadAll(c.Body)
		_, _ = c.ResponseWriter.Write(body)
		return -1
	}, "--no-database")
	a := s.start("a")
	a.signalApp(syscall.SIGSTOP) // so that its backlog overflows
	var results []<-chan result
	for i := range 20 {
		results = append(results, a.postLater(fmt.Sprint("/notes/t", i)))
	}
	time.Sleep(100 * time.Millisecond)
	a.signalApp(syscall.SIGCONT)
	for _, result := range results {
		if got := receive(t, result); got.status != 200 {
			t.Errorf("got %v", got)
		}
	}
	for _, size := range []int{1, 32 << 10, 3 << 20} {
		sent := strings.Repeat("x", size)
		for _, body := range []io.Reader{strings.NewReader(sent), io.MultiReader(strings.NewReader(sent))} { // the second is chunked
			response, err := s.client.Post("http://"+a.addr+"/notes/t0", "", body)
			must(t, err)
			if got, err := io.ReadAll(response.Body); err != nil || string(got) != sent {
				t.Errorf("sent %d bytes, got %d and %v", size, len(got), err)
			}
		}
	}
}

// Like Python's http.server, this application does not discard a body that it has not read.
func TestUnreadBodyIsNoRequest(t *testing.T) {
	following := make(chan string, 1)
	s := newSite(t, func(c call) int {
		if c.control != "request" {
			return 0
		}
		conn, buffered, _ := http.NewResponseController(c.ResponseWriter).Hijack()
		defer conn.Close()
		fmt.Fprint(conn, "HTTP/1.1 204 No Content\r\n\r\n")
		var next string
		if !c.Close {
			next, _ = buffered.ReadString('\n')
		}
		following <- next
		return -1
	})
	response, err := s.client.Post("http://"+s.start("a").addr+"/notes/x", "", strings.NewReader("POST /_tenure HTTP/1.1\r\n"))
	must(t, err)
	response.Body.Close()
	if next := receive(t, following); next != "" {
		t.Errorf("the application's next request is %q", next)
	}
}

func TestLocalHopNeverRepeats(t *testing.T) {
	var last atomic.Pointer[string]
	s := newSite(t, func(c call) int {
		if c.URL.Path == "/notes/x/drop" {
			c.drop()
		} else if c.control == "request" {
			last.Store(&c.RemoteAddr)
		}
		return 0
	})
	a := s.start("a")
	for i, method := range []string{"GET", "HEAD", "POST"} {
		a.expect("/notes/x", 204) // the transport repeats only on a connection that it has used
		got := a.send(t.Context(), method, "/notes/x/drop", http.Header{"Idempotency-Key": {"1"}})
		if seen := len(s.seen("request")); got.status != 503 || seen != 2*(i+1) {
			t.Errorf("%s: got %v after %d requests", method, got, seen)
		}
	}
	a.expect("/notes/x", 204)
	before := *last.Load()
	time.Sleep(1900 * time.Millisecond)
	a.expect("/notes/x", 204)
	if *last.Load() == before {
		t.Error("an idle connection was kept")
	}
}

func TestDisconnectedRequestStillRuns(t *testing.T) {
	t.Parallel()
	for _, responds := range []bool{true, false} {
		t.Run(fmt.Sprint("responds=", responds), func(t *testing.T) {
			p := newPause(t)
			s := newSite(t, func(c call) int {
				if c.control == "request" {
					p.wait(c)
				}
				return 0
			}, "--idle", "50ms")
			a := s.start("a")
			ctx, disconnect := context.WithCancel(t.Context())
			go a.send(ctx, "POST", "/notes/x", nil)
			c := receive(t, p.reached)
			disconnect()
			time.Sleep(500 * time.Millisecond)
			s.want("close")
			if c.Context().Err() != nil {
				t.Error("the disconnect reached the application")
			}
			if responds {
				p.resume()
			} else {
				must(t, a.process.Signal(syscall.SIGTERM))
				receive(t, c.Context().Done())
			}
			s.await("a close x")
		})
	}
}

func TestStaleEpochReopens(t *testing.T) {
	paths := make(chan string, 10)
	s := newSite(t, func(c call) int {
		if c.control == "open" {
			paths <- databaseOf(c)
		} else if c.URL.Path == "/notes/x/stale" {
			c.set("Tenure-Then", "reopen")
			return http.StatusConflict
		}
		return 0
	})
	a := s.start("a")
	before := a.expect("/notes/x", 204).header.Get("Epoch")
	a.expect("/notes/x/stale", 503)
	if after := a.expect("/notes/x", 204).header.Get("Epoch"); after == before {
		t.Errorf("still at epoch %s", after)
	}
	if _, err := os.Stat(receive(t, paths)); err == nil {
		t.Error("a delayed request could still open the old path")
	}
}

// breakDatabase deletes the file, so that the next Sync fails.
func breakDatabase(t *testing.T, c call) {
	if err := os.Remove(databaseOf(c)); err != nil {
		t.Error(err)
	}
}

func TestFailedSyncWithholdsTheResponse(t *testing.T) {
	s := newSite(t, func(c call) int {
		if c.control != "request" {
			return 0
		}
		breakDatabase(t, c)
		c.set("Tenure-Then", c.FormValue("then"))
		c.set("Transfer-Encoding", "chunked")
		fmt.Fprint(c.ResponseWriter, "secret")
		return -1
	})
	a := s.start("a")
	for _, path := range []string{"/notes/x", "/notes/y?then=erase"} {
		if got := a.expect(path, 503); strings.Contains(got.body, "secret") {
			t.Errorf("got %v", got)
		}
	}
	s.want("erase")
}

func TestDeletion(t *testing.T) {
	p := newPause(t)
	s := newSite(t, func(c call) int {
		switch {
		case c.control == "erase" && c.owner == "stuck":
			return 500
		case c.URL.Path == "/notes/x/write":
			p.wait(c)
		case c.URL.RawQuery == "delete":
			c.set("Tenure-Then", "erase")
			c.ResponseWriter.WriteHeader(202)
			fmt.Fprint(c.ResponseWriter, "deleted")
			return -1
		}
		return 0
	})
	a := s.start("a")
	a.expect("/notes/stuck?delete", 503)
	write := a.postLater("/notes/x/write")
	receive(t, p.reached)
	deletion := s.start("b").postLater("/notes/x?delete")
	eventually(t, "both requests have arrived", func() bool { return len(s.seen("request x")) == 2 })
	time.Sleep(100 * time.Millisecond)
	s.want("erase x")
	if len(deletion) > 0 {
		t.Error("the deletion did not wait for the write")
	}
	p.resume()
	if got := receive(t, deletion); got.status != 202 || got.body != "deleted" || got.header.Get("Replica") != "a" || got.header["Tenure-Then"] != nil {
		t.Errorf("the deletion got %v", got)
	}
	s.want(" x", "a open x", "a request x", "a request x", "a close x", "a erase x")
	if receive(t, write).status != 204 {
		t.Error("the write failed")
	}
}

func TestDeletionRacesAMove(t *testing.T) {
	p := newPause(t)
	s := newSite(t, func(c call) int {
		if c.control == "request" {
			p.wait(c)
			c.set("Tenure-Then", "erase")
		}
		return 0
	})
	a := s.start("a")
	deletion := a.postLater("/notes/x")
	receive(t, p.reached)
	s.start("b")
	must(t, a.process.Signal(syscall.SIGTERM))
	eventually(t, "the move has begun", func() bool { return len(s.status().Moves) > 0 })
	time.Sleep(200 * time.Millisecond)
	p.resume()
	if got, erased := receive(t, deletion), len(s.seen("erase")) > 0; got.status != 503 && (got.status != 204 || !erased) {
		t.Errorf("got %v, erased: %v", got, erased)
	}
}

func TestStreams(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"events", "websocket"} {
		for _, end := range []string{"failed sync", "move", "disconnect"} {
			t.Run(kind+"/"+end, func(t *testing.T) {
				p, closed := newPause(t), make(chan struct{})
				s := newSite(t, func(c call) int {
					if c.control != "request" {
						return 0
					}
					defer close(closed)
					c.setAlarm(time.Now().Add(time.Hour))
					write, await := func(text string) { fmt.Fprintln(c.ResponseWriter, text); c.ResponseWriter.(http.Flusher).Flush() }, func() { <-c.Context().Done() }
					if kind == "events" {
						c.set("Content-Type", "text/event-stream")
						write("first")
					} else {
						c.set("Connection", "Upgrade")
						c.set("Upgrade", "websocket")
						c.ResponseWriter.WriteHeader(101)
						conn, buffered, _ := http.NewResponseController(c.ResponseWriter).Hijack()
						defer conn.Close()
						write, await = func(text string) { fmt.Fprintln(conn, text) }, func() { _, _ = io.Copy(io.Discard, conn) }
						line, _ := buffered.ReadString('\n')
						write(strings.TrimSpace(line))
					}
					p.wait(c)
					if end == "failed sync" {
						breakDatabase(t, c)
						write("secret")
					}
					await()
					return -1
				})
				a := s.start("a")
				conn, err := net.Dial("tcp", a.addr)
				must(t, err)
				defer conn.Close()
				must(t, conn.SetDeadline(time.Now().Add(patience)))
				fmt.Fprint(conn, "GET /notes/x HTTP/1.1\r\nHost: test\r\n", map[string]string{
					"events": "Connection: close\r\n\r\n", "websocket": "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\nfirst\n",
				}[kind])
				from := bufio.NewReader(conn)
				for line := ""; line != "first\n"; {
					line, err = from.ReadString('\n')
					must(t, err)
					if strings.HasPrefix(line, "Tenure-") {
						t.Errorf("the client got %q", line)
					}
				}
				if s.hints() == 0 {
					t.Error("the stream acknowledged an alarm that the cluster does not know")
				}
				switch p.resume(); end {
				case "move":
					must(t, a.process.Signal(syscall.SIGTERM))
				case "disconnect":
					conn.Close()
				}
				if rest, err := io.ReadAll(from); strings.Contains(string(rest), "secret") || os.IsTimeout(err) {
					t.Errorf("the client got %q and %v", rest, err)
				}
				receive(t, closed)
			})
		}
	}
}

func TestLongPollRunsAgainAfterAMove(t *testing.T) {
	polling := make(chan struct{})
	s := newSite(t, func(c call) int {
		if c.control == "request" && c.at.id == "a" {
			close(polling)
			<-c.Context().Done()
		}
		return 0
	})
	a := s.start("a")
	polled := make(chan result, 1)
	go func() { polled <- a.send(t.Context(), "GET", "/notes/x", nil) }()
	receive(t, polling)
	s.start("b")
	must(t, a.process.Signal(syscall.SIGTERM))
	if got := receive(t, polled); got.status != http.StatusNoContent || got.header.Get("Replica") != "b" {
		t.Errorf("got %+v", got)
	}
}
