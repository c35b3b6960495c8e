package httpproxy_test

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io"
	"net/http"
	"testing"
)

func TestRewrittenResponse(t *testing.T) {
	for name, rewrite := range map[string]func(h http.Header, to *bytes.Buffer, body []byte){
		"minify": func(_ http.Header, to *bytes.Buffer, body []byte) { json.Compact(to, body) },
		"indent": func(_ http.Header, to *bytes.Buffer, body []byte) { json.Indent(to, body, "", "\t") },
		"always gzip": func(h http.Header, to *bytes.Buffer, body []byte) {
			h.Set("Content-Encoding", "gzip")
			z := gzip.NewWriter(to)
			z.Write(body)
			z.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := scenario{
				serve: respond(func(w http.ResponseWriter) { io.WriteString(w, `{"a": [1, 2]}`) }),
				middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					var in, out bytes.Buffer
					rewrite(w.Header(), new(bytes.Buffer), nil) // sets the headers
					next.ServeHTTP(filter{w, &in}, r)
					rewrite(w.Header(), &out, in.Bytes())
					out.WriteTo(w)
				},
			}
			s := newService(t)
			s.routes = c.handler
			owner, entry := s.start()
			s.want(c.observe(s, entry, "x"), "200", c.observe(s, owner, "x"))
		})
	}
}
