package httpproxy_test

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"mime/multipart"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/longtest"
)

// A scenario is a request and the code that serves it. Zero fields have defaults.
type scenario struct {
	method, suffix string
	verbatim       bool // the client does not escape the suffix
	header         http.Header
	body           string
	chunked        bool
	trailer        http.Header
	middleware     func(w http.ResponseWriter, r *http.Request, next http.Handler)
	tenant         func(*http.Request) string
	serve          func(http.ResponseWriter, *http.Request) error
	want           string // how the result starts; "" is status 200
	once           bool   // middleware consumes too much of the body for a second attempt
}

func digest(r io.Reader) string {
	sum := crc32.NewIEEE()
	n, err := io.Copy(sum, r)
	return fmt.Sprintf("%d bytes %x %v", n, sum.Sum32(), err)
}

// dump responds with what a handler can observe of a request.
func dump(w http.ResponseWriter, r *http.Request) error {
	_, err := fmt.Fprintln(w, r.Method, r.RequestURI, r.URL, r.Proto, r.ProtoMajor, r.Host, r.RemoteAddr, r.TLS, r.Header,
		r.ContentLength, r.TransferEncoding, r.Pattern, digest(r.Body), r.Trailer, w.Header())
	return err
}

func dumpForm(w http.ResponseWriter, r *http.Request) error {
	if file, about, err := r.FormFile("file"); err == nil {
		defer file.Close()
		fmt.Fprintln(w, about.Filename, digest(file))
	}
	_, err := fmt.Fprintln(w, r.Form, r.ContentLength)
	return err
}

func respond(write func(http.ResponseWriter)) func(http.ResponseWriter, *http.Request) error {
	return func(w http.ResponseWriter, _ *http.Request) error { write(w); return nil }
}

func before(change func(http.ResponseWriter, *http.Request)) func(http.ResponseWriter, *http.Request, http.Handler) {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) { change(w, r); next.ServeHTTP(w, r) }
}

// A filter is the simplest wrapper of a response writer.
type filter struct {
	http.ResponseWriter
	to io.Writer
}

func (f filter) Write(p []byte) (int, error) { return f.to.Write(p) }

func compress(w http.ResponseWriter, r *http.Request, next http.Handler) {
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		w.Header().Set("Content-Encoding", "gzip")
		z := gzip.NewWriter(w)
		defer z.Close()
		w = filter{w, z}
	}
	next.ServeHTTP(w, r)
}

func recovering(w http.ResponseWriter, r *http.Request, next http.Handler) {
	defer func() {
		if recover() != nil {
			http.Error(w, "recovered", http.StatusInternalServerError)
		}
	}()
	next.ServeHTTP(w, r)
}

func upload(content string) string {
	var body strings.Builder
	form := multipart.NewWriter(&body)
	form.SetBoundary("boundary")
	form.WriteField("tenant", "ann")
	io.WriteString(must(form.CreateFormFile("file", "a.txt")), content)
	form.Close()
	return body.String()
}

func requestScenarios(large string) map[string]scenario {
	form := http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
	parts := http.Header{"Content-Type": {"multipart/form-data; boundary=boundary"}}
	fromForm := func(r *http.Request) string { return r.FormValue("tenant") }
	parse := before(func(_ http.ResponseWriter, r *http.Request) { r.FormValue("csrf") })
	limit := before(func(w http.ResponseWriter, r *http.Request) { r.Body = http.MaxBytesReader(w, r.Body, 1<<30) })
	peek := func(r *http.Request) string {
		body, _ := io.ReadAll(r.Body)
		r.Body.Close()
		r.Body = io.NopCloser(bytes.NewReader(body))
		return "ann"
	}
	var zipped strings.Builder
	z := gzip.NewWriter(&zipped)
	io.WriteString(z, large[:5000])
	z.Close()
	return map[string]scenario{
		"get":           {method: "GET"},
		"delete":        {method: "DELETE"},
		"options":       {method: "OPTIONS"},
		"get-with-body": {method: "GET", body: "hello"},
		"empty-post":    {},
		"odd-target":    {suffix: "a%2Fb%20c?x=1;y=%zz"},
		"empty-query":   {suffix: "?"},
		"proxy-headers": {header: http.Header{"X-Forwarded-Proto": {"https"}, "X-Forwarded-Host": {"shop.example"}, "X-Forwarded-For": {"192.0.2.7", "192.0.2.8"}, "Forwarded": {"for=192.0.2.7"}}},
		"odd-headers":   {header: http.Header{"User-Agent": {""}, "Te": {"trailers"}, "Connection": {"keep-alive"}, "Proxy-Authorization": {"a&b=c:d"}, "Twice": {"x", "x"}, "Idempotency-Key": {"k"}}},
		"trace-context": {header: http.Header{"Traceparent": {"00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"}, "Tracestate": {"a=b"}, "Baggage": {"c=d"}}},
		"small":         {body: "hello"},
		"medium":        {body: large[:400_000]},
		"large":         {body: large},
		"large-chunked": {body: large, chunked: true},
		"expect":        {body: "hello", header: http.Header{"Expect": {"100-continue"}}},
		"trailer":       {body: "hello", chunked: true, trailer: http.Header{"Digest": {"abc"}}},
		"body-closed":   {body: "hello", chunked: true, serve: func(_ http.ResponseWriter, r *http.Request) error { return r.Body.Close() }},

		"tenant-from-form":         {body: "z=1&tenant=ann", header: form, tenant: fromForm, serve: dumpForm},
		"tenant-from-upload":       {body: upload("hello"), header: parts, tenant: fromForm, serve: dumpForm},
		"tenant-from-large-upload": {body: upload(large), header: parts, tenant: fromForm, serve: dumpForm, once: true},
		"tenant-peeks":             {body: "hello", tenant: peek},
		"tenant-peeks-large":       {body: large, tenant: peek, once: true},
		"tenant-consumes": {body: `"ann"`, tenant: func(r *http.Request) (name string) {
			json.NewDecoder(r.Body).Decode(&name)
			return name
		}},

		"parsed-form":    {body: "z=1&a=%41", header: form, middleware: parse, serve: dumpForm},
		"parsed-upload":  {body: upload("hello"), header: parts, middleware: parse, serve: dumpForm},
		"peeked":         {body: "hello", middleware: before(func(_ http.ResponseWriter, r *http.Request) { peek(r) })},
		"limited":        {body: large, middleware: limit},
		"limited-unread": {body: large[:100], chunked: true, middleware: limit, serve: respond(func(http.ResponseWriter) {})},
		"header-added": {middleware: before(func(w http.ResponseWriter, r *http.Request) {
			r.Header.Add("Via", "m")
			w.Header().Add("Vary", "Origin")
		})},
		"prefix-stripped": {middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			http.StripPrefix("/prefix-stripped", next).ServeHTTP(w, r)
		}},
		"decompressed": {body: zipped.String(), header: http.Header{"Content-Encoding": {"gzip"}}, middleware: before(func(_ http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Content-Encoding") == "gzip" {
				r.Header.Del("Content-Encoding")
				r.Body = must(gzip.NewReader(r.Body))
			}
		})},
	}
}

func responseScenarios(large string) map[string]scenario {
	file := func(w http.ResponseWriter, r *http.Request) error {
		http.ServeContent(w, r, "a.txt", time.Unix(1e9, 0), strings.NewReader(large))
		return nil
	}
	failsLate := func(w http.ResponseWriter, _ *http.Request) error {
		io.WriteString(w, "half")
		w.(http.Flusher).Flush()
		return errors.New("broken")
	}
	return map[string]scenario{
		"file":         {method: "GET", serve: file},
		"head":         {method: "HEAD", serve: file},
		"range":        {method: "GET", header: http.Header{"Range": {"bytes=5-9"}}, serve: file, want: "206"},
		"not-modified": {method: "GET", header: http.Header{"If-None-Match": {"*"}}, serve: file, want: "304"},
		"download":     {serve: respond(func(w http.ResponseWriter) { io.WriteString(w, large) })},
		"no-content":   {serve: respond(func(w http.ResponseWriter) { w.WriteHeader(204) }), want: "204"},
		"own-421":      {serve: respond(func(w http.ResponseWriter) { w.WriteHeader(421) }), want: "421"},
		"no-type":      {serve: respond(func(w http.ResponseWriter) { w.Header()["Content-Type"] = nil; io.WriteString(w, "<html>") })},
		"cookies":      {serve: respond(func(w http.ResponseWriter) { w.Header()["Set-Cookie"] = []string{"a=1", "b=2"} })},
		"early-hints":  {serve: respond(func(w http.ResponseWriter) { w.Header().Set("Link", "</a>"); w.WriteHeader(103) })},
		"trailers": {serve: respond(func(w http.ResponseWriter) {
			w.Header().Set("Trailer", "Sum")
			io.WriteString(w, "data")
			w.(http.Flusher).Flush()
			w.Header().Set("Sum", "1")
			w.Header().Set(http.TrailerPrefix+"Late", "2")
		})},
		"header-removed": {
			middleware: before(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X-Frame-Options", "DENY") }),
			serve:      respond(func(w http.ResponseWriter) { w.Header().Del("X-Frame-Options") }),
		},
		"compressed": {header: http.Header{"Accept-Encoding": {"gzip"}}, middleware: compress, serve: respond(func(w http.ResponseWriter) {
			w.Header().Set("Content-Type", "text/plain")
			io.WriteString(w, large[:1000])
		})},
		"timeout-handler": {middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			http.TimeoutHandler(next, time.Minute, "").ServeHTTP(w, r)
		}},
		"error":                {serve: func(http.ResponseWriter, *http.Request) error { return errors.New("secret") }, want: "500"},
		"panic-recovered":      {middleware: recovering, serve: respond(func(http.ResponseWriter) { panic("bug") }), want: "500"},
		"fails-late":           {serve: failsLate, want: "aborted"},
		"fails-late-recovered": {middleware: recovering, serve: failsLate, want: "aborted"},
	}
}

func (c scenario) handler(r *replica) http.Handler {
	if c.tenant == nil {
		c.tenant = ann
	}
	if c.serve == nil {
		c.serve = dump
	}
	h := r.Handle(c.tenant, func(w http.ResponseWriter, r *http.Request, _ string) error { return c.serve(w, r) })
	if c.middleware == nil {
		return h
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { c.middleware(w, r, h) })
}

// observe returns what a client can observe of the response.
func (c scenario) observe(s *service, at *replica, name string) string {
	var hints []string
	var client string
	ctx := httptrace.WithClientTrace(s.Context(), &httptrace.ClientTrace{
		GotConn: func(info httptrace.GotConnInfo) { client = info.Conn.LocalAddr().String() },
		Got1xxResponse: func(status int, h textproto.MIMEHeader) error {
			if status != http.StatusContinue {
				hints = append(hints, fmt.Sprint(status, h))
			}
			return nil
		},
	})
	r := must(http.NewRequestWithContext(ctx, cmp.Or(c.method, "POST"), "http://"+at.addr+"/"+name+"/"+c.suffix, strings.NewReader(c.body)))
	r.Host, r.Trailer = "svc.example", c.trailer
	if c.verbatim {
		r.URL.Opaque = "/" + name + "/" + c.suffix
	}
	if c.header != nil {
		r.Header = c.header
	}
	if c.chunked {
		r.ContentLength = -1
	}
	response, err := s.client.Do(r)
	if err != nil {
		return "aborted"
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return "aborted"
	}
	response.Header.Del("Date")
	text := strings.ReplaceAll(string(body), client, "CLIENT")
	if len(body) > 2000 {
		text = digest(bytes.NewReader(body))
	}
	return fmt.Sprintf("%d %v %v %q %v", response.StatusCode, hints, response.Header, text, response.Trailer)
}

// Each request gets the same response at the owner, through another replica, and
// when the tenant moves while the request is on its way to the owner.
func TestHopIsInvisible(t *testing.T) {
	large := strings.Repeat("0123456789", 250_000)
	all := requestScenarios(large)
	maps.Copy(all, responseScenarios(large))
	modes := []string{"default", "listener", "mutual TLS", "wrap", "HTTP/2 client", "HTTP/2 hop", "opaque transport"}
	for _, mode := range modes[:longtest.Draws(len(modes), 1)] {
		t.Run(mode, func(t *testing.T) {
			if testing.Short() && mode != "default" {
				t.Skip("short mode")
			}
			compare(t, mode, all)
		})
	}
}

var contentLength = regexp.MustCompile(`Content-Length:\[\d+\] `)

func compare(t *testing.T, mode string, all map[string]scenario) {
	s := newService(t)
	switch mode {
	case "listener":
		s.handshake = true
	case "mutual TLS":
		settings := newAuthority(t).issue("lease")
		s.handshake, s.configure = true, func(c *fleet.Config[string]) { c.TLS = settings }
	case "HTTP/2 client":
		var h2 http.Protocols
		h2.SetUnencryptedHTTP2(true)
		s.client.Transport.(*http.Transport).Protocols = &h2
	case "HTTP/2 hop":
		var h2 http.Protocols
		h2.SetUnencryptedHTTP2(true)
		s.configure = func(c *fleet.Config[string]) { c.Transport = &http.Transport{Protocols: &h2} }
	case "opaque transport":
		s.configure = func(c *fleet.Config[string]) { c.Transport = opaque{&http.Transport{}} }
	}
	var moving atomic.Bool
	var held atomic.Int64
	moved := make(chan struct{})
	s.routes = func(r *replica) http.Handler {
		mux := http.NewServeMux()
		for name, c := range all {
			mux.Handle("/"+name+"/", c.handler(r))
		}
		h := http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			if r.name == "owner" && r.Forwarded(req) && moving.Load() {
				held.Add(1)
				<-moved
			}
			mux.ServeHTTP(w, req)
		})
		if mode == "wrap" {
			return r.Wrap(h)
		}
		return h
	}
	owner, entry := s.start()
	entries := []*replica{entry, s.join("third")} // one becomes the owner, and the other forwards again
	direct := make(map[string]string)
	check := func(when string, at *replica, name string) {
		got := all[name].observe(s, at, name)
		spent := all[name].once || mode == "opaque transport" && name == "large-chunked"
		got, want := errorID.ReplaceAllString(got, ""), errorID.ReplaceAllString(direct[name], "")
		if mode == "HTTP/2 hop" && all[name].want == "500" { // an error response may become chunked
			got, want = contentLength.ReplaceAllString(got, ""), contentLength.ReplaceAllString(want, "")
		}
		if got != want && !(moving.Load() && spent && strings.HasPrefix(got, "503")) {
			t.Errorf("%s, %s:\n got %s\nwant %s", name, when, got, want)
		}
	}
	for name, c := range all {
		direct[name] = c.observe(s, owner, name)
		s.want(direct[name]+" in "+name, cmp.Or(c.want, "200"))
		check("forwarded", entry, name)
	}
	if t.Failed() {
		return
	}
	moving.Store(true)
	var requests sync.WaitGroup
	defer requests.Wait()
	defer close(moved)
	for name := range all {
		for _, at := range entries {
			requests.Go(func() { check("during a move", at, name) })
		}
	}
	s.await("all requests are at the owner", func() bool { return int(held.Load()) == len(all)*len(entries) })
	if err := owner.Drain(t.Context()); err != nil {
		t.Error(err)
	}
}

// Clients such as curl send characters that package url would escape.
func TestPathIsNotEncodedAgain(t *testing.T) {
	c := scenario{suffix: "a|b%2Fc/é", verbatim: true}
	s := newService(t)
	s.routes = c.handler
	owner, entry := s.start()
	s.want(c.observe(s, entry, "x"), c.observe(s, owner, "x"), c.suffix)
}

// "Not applied" invites a retry, so it must not describe a handler that has run.
func TestNestedRefusal(t *testing.T) {
	s := newService(t)
	s.routes = scenario{serve: func(http.ResponseWriter, *http.Request) error { return &tenure.UnavailableError{Key: "bob"} }}.handler
	_, entry := s.start()
	s.want(s.send("POST", entry.url(), ""), "503", "may have been")
}

// Where the hop cannot be invisible, the client gets an error that names the cause.
func TestVisibleHopIsAnError(t *testing.T) {
	for cause, c := range map[string]scenario{
		"consumed its body": {want: "500", middleware: before(func(_ http.ResponseWriter, r *http.Request) { io.Copy(io.Discard, r.Body) })},
		"too large":         {want: "413", middleware: before(func(w http.ResponseWriter, r *http.Request) { r.Body = http.MaxBytesReader(w, r.Body, 2) })},
		"rewrote its body": {want: "502", middleware: before(func(_ http.ResponseWriter, r *http.Request) {
			r.Body = io.NopCloser(io.MultiReader(strings.NewReader("prefix"), r.Body))
		})},
		"rewrite its response": {want: "502", middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			next.ServeHTTP(filter{w, w}, r)
			io.WriteString(w, "footer")
		}},
		"at the sender": {want: "502", header: http.Header{"Tenant": {"ann"}}, tenant: func(r *http.Request) string {
			defer r.Header.Del("Tenant")
			return cmp.Or(r.Header.Get("Tenant"), "default")
		}},
	} {
		t.Run(cause, func(t *testing.T) {
			s := newService(t)
			s.routes, c.body = c.handler, "hello"
			_, entry := s.start()
			s.want(c.observe(s, entry, "x"), c.want, cause)
		})
	}
}

var errorID = regexp.MustCompile(`error ID \w+`)
