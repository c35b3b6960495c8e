package fleet_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"example.com/tenure/fleet"
)

// A drained replica waits for an upload of known length, but not for a long poll after it.
func TestForwardedBodyAfterDrain(t *testing.T) {
	for name, c := range map[string]struct {
		pause, takes time.Duration // before the last byte of the body, and after it
		want         int
	}{
		"long poll":   {time.Second, time.Hour, 503},
		"slow upload": {109 * time.Second, 20 * time.Second, 200},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 1, 1, func(w *world) {
				w.change = func(c *fleet.Config[*book]) { c.Transport = &http.Transport{DialContext: w.dial} }
			}, func(w *world, all []*replica) {
				entry := w.join("entry")
				for _, r := range []*replica{all[0], entry} {
					r.mux.Handle("/wait/{tenant}", r.Handle(fleet.PathValue("tenant"), func(_ http.ResponseWriter, req *http.Request, _ *book) error {
						_, err := io.Copy(io.Discard, req.Body)
						select {
						case <-req.Context().Done():
						case <-time.After(c.takes):
						}
						return err
					}))
				}
				conn, err := w.dial(w.Context(), "", "entry:80")
				w.must(err)
				defer conn.Close()
				_, err = fmt.Fprintf(conn, "POST /wait/%s HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{", w.names[0])
				w.must(errors.Join(err, entry.drain()))
				time.Sleep(c.pause)
				_, err = io.WriteString(conn, "}")
				w.must(errors.Join(err, conn.SetReadDeadline(time.Now().Add(31*time.Second))))
				response, err := http.ReadResponse(bufio.NewReader(conn), nil)
				w.must(err)
				if body, _ := io.ReadAll(response.Body); response.StatusCode != c.want || c.want == 503 && !strings.Contains(string(body), "shutting down") {
					t.Errorf("got %d %s", response.StatusCode, body)
				}
			})
		})
	}
}

// The HTTP/2 transport waits for a blocked Read of the request body before it ends a stream.
func TestUnfinishedUploadOverHTTP2(t *testing.T) {
	for name, c := range map[string]struct {
		serve func(http.ResponseWriter, *http.Request)
		want  int
	}{
		"rejected": {func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no", http.StatusForbidden) }, 403},
		"aborted":  {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, 503},
		"read in part": {func(w http.ResponseWriter, r *http.Request) {
			r.Body.Read(make([]byte, 1))
			io.WriteString(w, "enough")
		}, 200},
	} {
		t.Run(name, func(t *testing.T) {
			var h2 http.Protocols
			h2.SetUnencryptedHTTP2(true)
			inWorld(t, 1, 1, asIs, func(w *world, all []*replica) {
				w.change = func(c *fleet.Config[*book]) {
					c.Transport = &http.Transport{Protocols: &h2, DialContext: func(context.Context, string, string) (net.Conn, error) {
						client, server := net.Pipe()
						w.Cleanup(func() { server.Close() })
						port := make(accepted, 1)
						port <- server
						close(port)
						go (&http.Server{Handler: all[0].mux, Protocols: &h2}).Serve(port)
						return client, nil
					}}
				}
				entry := w.join("entry")
				for _, r := range []*replica{all[0], entry} {
					r.mux.Handle("/upload/{tenant}", r.Handle(fleet.PathValue("tenant"), func(w http.ResponseWriter, req *http.Request, _ *book) error {
						c.serve(w, req)
						return nil
					}))
				}
				rest, client := io.Pipe()
				defer client.Close()
				defer time.AfterFunc(time.Minute, func() { client.Close() }).Stop()
				start, response := time.Now(), httptest.NewRecorder()
				entry.mux.ServeHTTP(response, httptest.NewRequest("POST", "/upload/"+w.names[0], io.MultiReader(strings.NewReader("x"), rest)))
				if took := time.Since(start); response.Code != c.want || took > time.Second {
					t.Errorf("got %d %s after %v of virtual time", response.Code, response.Body, took)
				}
			})
		})
	}
}
