package fleet_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"mime/multipart"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure/fleet"
)

// A roundTripper adapts a function to http.RoundTripper.
type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// Goal: a forwarded request does not run twice if it has an effect and then needs a tenant of another
// replica.
func needsAnother(t *testing.T) {
	inWorld(t, 2, 30, asIs, func(w *world, all []*replica) {
		mine := make(map[string]string) // a tenant of each
		for _, name := range w.names {
			owner, _ := all[0].Owner(name)
			mine[owner.Replica] = name
		}
		calls := 0
		for _, r := range all {
			r.mux.Handle("POST /pay/{tenant}", r.Handle(fleet.PathValue("tenant"), func(_ http.ResponseWriter, req *http.Request, _ *book) error {
				calls++
				return r.Do(req.Context(), mine["r2"], func(context.Context, *book) error { return nil })
			}))
		}
		if status, answer := all[1].post("pay/" + mine["r1"]); calls != 1 || status != http.StatusInternalServerError {
			t.Errorf("done %d times, answered with %d %s", calls, status, answer)
		}
	})
}

// Goal: a forwarded request does not run twice if its handler delegates to the handler of a tenant on another
// replica.
func handsOver(t *testing.T) {
	inWorld(t, 2, 30, asIs, func(w *world, all []*replica) {
		mine := make(map[string]string) // a tenant of each
		for _, name := range w.names {
			owner, _ := all[0].Owner(name)
			mine[owner.Replica] = name
		}
		calls := 0
		for _, r := range all {
			r.mux.Handle("POST /via/{tenant}", r.Handle(fleet.PathValue("tenant"), func(w http.ResponseWriter, req *http.Request, _ *book) error {
				calls++
				next := req.Clone(req.Context())
				next.RequestURI = "/" + mine["r2"]
				next.URL.Path = next.RequestURI
				r.mux.ServeHTTP(w, next)
				return nil
			}))
		}
		if status, answer := all[1].post("via/" + mine["r1"]); calls != 1 || status != 200 || answer != "hello at r2" {
			t.Errorf("done %d times, answered with %d %s", calls, status, answer)
		}
	})
}

// Goal: a gateway that has no list answers for a tenant that doesn't exist as the replicas do.
func unknownToTheGateway(t *testing.T) {
	inWorld(t, 2, 10, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			if c.Replica == "gateway" {
				c.Open, c.Tenants = nil, fleet.Tenants{}
			}
		}
	}, func(w *world, _ []*replica) {
		gateway, start := w.join("gateway"), time.Now()
		if status, answer := gateway.post("nobody"); status != http.StatusNotFound || time.Since(start) > 0 {
			t.Errorf("after %v: %d %s", time.Since(start), status, answer)
		}
	})
}

// Goal: a response that its client reads slowly arrives whole, even if the owner exits meanwhile.
func slowReader(t *testing.T) {
	inWorld(t, 2, 10, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Transport = roundTripper(func(r *http.Request) (*http.Response, error) {
				response, err := w.RoundTrip(r)
				if err == nil {
					response.Body = io.NopCloser(slowBody{response.Body, r.Context()})
				}
				return response, err
			})
		}
	}, func(w *world, all []*replica) {
		owner := w.owner(all, w.names[0])
		to := all[(slices.Index(all, owner)+1)%2]
		time.AfterFunc(500*time.Millisecond, owner.leave)
		if status, answer := to.post(w.names[0]); status != 200 || answer != "hello at "+owner.name {
			t.Errorf("%d %s", status, answer)
		}
	})
}

// A slowBody is read byte by byte and ends with its request, as one of http's transport does.
type slowBody struct {
	io.Reader
	request context.Context
}

func (b slowBody) Read(data []byte) (int, error) {
	time.Sleep(time.Second)
	if err := b.request.Err(); err != nil {
		return 0, err
	}
	return b.Reader.Read(data[:1])
}

// Goal: a request whose body was read while it was forwarded to a former owner runs locally with its whole
// body.
func bodyIsWhole(t *testing.T) {
	inWorld(t, 2, 10, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Transport = roundTripper(func(r *http.Request) (*http.Response, error) {
				body, err := io.ReadAll(r.Body)
				if err != nil || string(body) != "hello" {
					t.Errorf("passed on were %q and %v", body, err)
				}
				// A transport behaves like this if its connection closed before it had sent anything.
				again, err := r.GetBody()
				if err != nil {
					return nil, err
				}
				if body, err := io.ReadAll(again); err != nil || string(body) != "hello" {
					t.Errorf("the second time it was %q and %v", body, err)
				}
				for _, from := range w.all {
					if from.name+":80" == r.URL.Host {
						err = from.drain()
					}
				}
				w := httptest.NewRecorder()
				w.Header().Set("Tenure-Fleet-Undone", "elsewhere")
				w.WriteHeader(http.StatusMisdirectedRequest)
				return w.Result(), err
			})
		}
	}, func(w *world, all []*replica) {
		to := all[0]
		if w.owner(all, w.names[0]) == to {
			to = all[1]
		}
		if status, answer := to.post(w.names[0]); status != 200 || answer != "hello at "+to.name {
			t.Errorf("%d %s", status, answer)
		}
	})
}

// Goal: the temporary files of a multipart form are removed, as with any handler.
func uploadsAreRemoved(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	inWorld(t, 1, 1, asIs, func(w *world, all []*replica) {
		files := func() int {
			list, err := os.ReadDir(os.TempDir())
			if err != nil {
				t.Error(err)
			}
			return len(list)
		}
		handler := all[0].Handle(func(*http.Request) string { return w.names[0] }, func(_ http.ResponseWriter, req *http.Request, _ *book) error {
			err := req.ParseMultipartForm(0)
			if files() != 1 {
				t.Errorf("the handler has %d files", files())
			}
			return err
		})
		var body bytes.Buffer
		form := multipart.NewWriter(&body)
		file, err := form.CreateFormFile("file", "name")
		if err == nil {
			_, err = file.Write(make([]byte, 11<<20)) // ten megabytes are kept in memory
		}
		if err := errors.Join(err, form.Close()); err != nil {
			t.Error(err)
		}
		req := httptest.NewRequest("POST", "/", &body)
		req.Header.Set("Content-Type", form.FormDataContentType())
		recorder := httptest.NewRecorder()
		handler.ServeHTTP(recorder, req)
		if recorder.Code != 200 || files() != 0 {
			t.Errorf("%d %s: %d files are left", recorder.Code, recorder.Body, files())
		}
	})
}

// Goal: a request is forwarded with its original path, even if middleware has stripped a prefix.
func pathIsWhole(t *testing.T) {
	inWorld(t, 2, 10, asIs, func(w *world, all []*replica) {
		to := all[0]
		if w.owner(all, w.names[0]) == to {
			to = all[1]
		}
		for _, r := range all {
			r.mux.Handle("/api/", http.StripPrefix("/api", r.Handle(func(r *http.Request) string { return strings.Trim(r.URL.Path, "/") }, r.serveAny)))
		}
		recorder := httptest.NewRecorder()
		to.mux.ServeHTTP(recorder, httptest.NewRequest("GET", "/api/"+w.names[0]+"?a=%2f;b&%zz", nil))
		if recorder.Code != 200 || recorder.Body.String() != "/"+w.names[0]+"?a=%2f;b&%zz" {
			t.Errorf("%d %s", recorder.Code, recorder.Body)
		}
	})
}

// serveAny answers with what was asked for.
func (r *replica) serveAny(w http.ResponseWriter, req *http.Request, _ *book) error {
	_, err := io.WriteString(w, req.URL.RequestURI())
	return err
}

// Goal: the response to a failed request has nothing that its handler set, and everything that middleware
// set.
func headersAround(t *testing.T) {
	inWorld(t, 1, 10, asIs, func(w *world, all []*replica) {
		handler := all[0].Handle(func(*http.Request) string { return w.names[0] }, func(w http.ResponseWriter, _ *http.Request, _ *book) error {
			w.Header().Set("Etag", "inner")
			return io.ErrUnexpectedEOF
		})
		recorder := httptest.NewRecorder()
		recorder.Header().Set("Access-Control-Allow-Origin", "*")
		handler.ServeHTTP(recorder, httptest.NewRequest("GET", "/", nil))
		if h := recorder.Header(); recorder.Code != 500 || h.Get("Etag") != "" || h.Get("Access-Control-Allow-Origin") != "*" {
			t.Errorf("%d %v", recorder.Code, h)
		}
	})
}

// Goal: a header from middleware appears once, even if the owner runs the same middleware. Browsers refuse an
// origin that is allowed twice.
func headersOnce(t *testing.T) {
	inWorld(t, 2, 10, asIs, func(w *world, all []*replica) {
		for _, r := range all {
			inner := r.Handle(func(*http.Request) string { return w.names[0] }, r.serveAny)
			r.mux.HandleFunc("GET /", func(w http.ResponseWriter, req *http.Request) {
				w.Header().Set("Access-Control-Allow-Origin", "*")
				inner.ServeHTTP(w, req)
			})
		}
		for _, r := range all {
			recorder := httptest.NewRecorder()
			r.mux.ServeHTTP(recorder, httptest.NewRequest("GET", "/", nil))
			if origins := recorder.Header()["Access-Control-Allow-Origin"]; recorder.Code != 200 || len(origins) != 1 {
				t.Errorf("%s answers %d with %q", r.name, recorder.Code, origins)
			}
		}
	})
}

// Goal: a client that waits for a response before it sends the rest of its body gets that response, even if
// the request first went to a former owner.
func answerBeforeTheRest(t *testing.T) {
	inWorld(t, 2, 10, func(w *world) {
		first := true
		w.change = func(c *fleet.Config[*book]) {
			c.Transport = roundTripper(func(r *http.Request) (*http.Response, error) {
				if !first {
					return w.RoundTrip(r)
				}
				first = false
				go io.Copy(io.Discard, r.Body) // as a transport does, also when the answer is there
				time.Sleep(time.Second)
				w := httptest.NewRecorder()
				w.Header().Set("Tenure-Fleet-Undone", "elsewhere")
				w.WriteHeader(http.StatusMisdirectedRequest)
				return w.Result(), nil
			})
		}
	}, func(w *world, all []*replica) {
		to := all[0]
		if w.owner(all, w.names[0]) == to {
			to = all[1]
		}
		for _, r := range all {
			r.mux.Handle("POST /talk", r.Handle(func(*http.Request) string { return w.names[0] }, func(w http.ResponseWriter, req *http.Request, _ *book) error {
				word := make([]byte, 5)
				_, err := io.ReadFull(req.Body, word)
				w.Write(word)
				return err
			}))
		}
		body, client := io.Pipe()
		go io.WriteString(client, "hello")
		recorder := uploadRecorder{httptest.NewRecorder(), client}
		to.mux.ServeHTTP(recorder, httptest.NewRequest("POST", "/talk", body))
		if recorder.Code != 200 || recorder.Body.String() != "hello" {
			t.Errorf("%d %s", recorder.Code, recorder.Body)
		}
		client.Close()
	})
}

// dial connects to a replica through a real http.Server.
func (w *world) dial(_ context.Context, _, addr string) (net.Conn, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	to := w.replicas[addr]
	if to == nil {
		return nil, &net.OpError{Op: "dial", Err: errors.New("connection refused")}
	}
	client, server := net.Pipe()
	l := make(accepted, 1)
	l <- server
	close(l)
	go http.Serve(l, to.mux)
	return client, nil
}

// An accepted is a listener that returns the connections which it holds.
type accepted chan net.Conn

func (l accepted) Accept() (net.Conn, error) {
	if c, ok := <-l; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (accepted) Close() error   { return nil }
func (accepted) Addr() net.Addr { return nil }

// Goal: a request whose connection breaks after it has run is neither repeated nor reported as not applied,
// even if it has an idempotency key or its owner has become unreachable.
func doneOnce(t *testing.T) {
	for method, dies := range map[string]bool{"POST": false, "GET": true} {
		inWorld(t, 2, 1, func(w *world) {
			w.change = func(c *fleet.Config[*book]) { c.Transport = &http.Transport{DialContext: w.dial} }
		}, func(w *world, all []*replica) {
			owner, done := w.owner(all, w.names[0]), 0
			to := all[(slices.Index(all, owner)+1)%2]
			for _, r := range all {
				r.mux.Handle(method+" /pay", r.Handle(func(*http.Request) string { return w.names[0] }, func(_ http.ResponseWriter, req *http.Request, _ *book) error {
					done++
					if req.Header.Get("Idempotency-Key") != "k1" {
						t.Errorf("it comes with %v", req.Header)
					}
					if dies {
						r.kill()
					}
					panic(http.ErrAbortHandler)
				}))
			}
			if status, answer := to.post(w.names[0]); status != 200 { // a new connection proves nothing
				t.Errorf("%d %s", status, answer)
			}
			req := httptest.NewRequest(method, "/pay", nil)
			req.Header.Set("Idempotency-Key", "k1")
			recorder := httptest.NewRecorder()
			to.mux.ServeHTTP(recorder, req)
			if done != 1 || !strings.Contains(recorder.Body.String(), "may have been") {
				t.Errorf("%s was done %d times, and is answered with %d %s", method, done, recorder.Code, recorder.Body)
			}
		})
	}
}

// A recycled is a response whose connection may be another request's.
type recycled struct {
	*httptest.ResponseRecorder
	*testing.T
}

func (r recycled) SetReadDeadline(time.Time) error {
	r.Error("the deadline of a connection is set that isn't the request's any more")
	return nil
}

// Goal: a goroutine that reads a body after the handler has returned, as http.Transport may, harms no other
// request. Over HTTP/2, using the finished response would crash the process.
func bodyOutlivesTheHandler(t *testing.T) {
	inWorld(t, 1, 1, asIs, func(w *world, all []*replica) {
		var body io.Reader
		handler := all[0].Handle(func(*http.Request) string { return w.names[0] }, func(_ http.ResponseWriter, req *http.Request, _ *book) error {
			body = req.Body
			return nil
		})
		handler.ServeHTTP(recycled{httptest.NewRecorder(), t}, httptest.NewRequest("POST", "/", strings.NewReader("hello")))
		if _, err := io.ReadAll(body); err != nil {
			t.Error(err)
		}
	})
}

// Goal: a client whose request is cancelled because its tenant moves or its replica ends is told to try again, whatever the
// handler makes of that.
func cancelledByAMove(t *testing.T) {
	for name, ends := range map[string]func(r *replica) error{
		"move":  func(r *replica) error { return fleet.Cordon(r.Context(), r.store, "books", r.name) },
		"Close": func(r *replica) error { return r.Close() },
	} {
		inWorld(t, 2, 1, asIs, func(w *world, all []*replica) {
			owner := w.owner(all, w.names[0])
			handler := owner.Handle(func(*http.Request) string { return w.names[0] }, func(_ http.ResponseWriter, req *http.Request, _ *book) error {
				go func() {
					if err := ends(owner); err != nil {
						t.Error(err)
					}
				}()
				<-req.Context().Done()
				return errors.New("canceling statement due to user request")
			})
			recorder := httptest.NewRecorder()
			handler.ServeHTTP(recorder, httptest.NewRequest("POST", "/", nil))
			if recorder.Code != http.StatusServiceUnavailable {
				t.Errorf("after a %s: %d %s", name, recorder.Code, recorder.Body)
			}
		})
	}
}

// A path that package url encodes again has lost its %2F when the mux matches it.
func escapedSlash(t *testing.T) {
	inWorld(t, 2, 0, func(w *world) { w.names = []string{"a", "a/b"} }, func(_ *world, all []*replica) {
		for _, r := range all {
			name := r.Handle(fleet.PathValue("tenant"), func(w http.ResponseWriter, _ *http.Request, b *book) error {
				_, err := io.WriteString(w, b.tenant)
				return err
			})
			r.mux.Handle("POST /files/{tenant}/{rest...}", name)
			r.mux.Handle("POST /last/{first}/{tenant...}", name)
		}
		for path, want := range map[string]string{
			"files/a%2Fb/x%7Cy": "a/b", "files/a/x%2Fy|": "a", "files/a/x|y": "a", "files/a%2Fb/x|y": "", "files/a%2fb/\u00e9": "",
			"last/|/a%2Fb": "a/b", "last/|%2Fa/b": "",
		} {
			for _, r := range all { // the owner, and a replica that forwards
				status, got := r.post(path)
				if want == "" && status != http.StatusNotFound || want != "" && got != want {
					t.Errorf("%s at %s: %d %q, want tenant %q", path, r.name, status, got, want)
				}
			}
		}
	})
}
