package fleet_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/internal/wire/wiretest"
)

// An uploadRecorder lets Handle interrupt its read of an unfinished body, as a server's writer does.
type uploadRecorder struct {
	*httptest.ResponseRecorder
	client *io.PipeWriter
}

func (r uploadRecorder) SetReadDeadline(time.Time) error {
	return r.client.CloseWithError(os.ErrDeadlineExceeded)
}

// The HTTP/2 transport waits for a blocked Read of the request body before it ends a stream.
func TestUnfinishedUploadOverHTTP2(t *testing.T) {
	for name, c := range map[string]struct {
		serve func(http.ResponseWriter, *http.Request)
		want  int
	}{
		"rejected": {func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no", http.StatusForbidden) }, 403},
		"aborted":  {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, 503},
		"aborted after a read": {func(_ http.ResponseWriter, r *http.Request) {
			r.Body.Read(make([]byte, 1))
			panic(http.ErrAbortHandler)
		}, 503},
		"read in part": {func(w http.ResponseWriter, r *http.Request) {
			r.Body.Read(make([]byte, 1))
			io.WriteString(w, "enough")
		}, 200},
	} {
		t.Run(name, func(t *testing.T) {
			wiretest.IsolateHTTP2(t)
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
				start, response := time.Now(), uploadRecorder{httptest.NewRecorder(), client}
				entry.mux.ServeHTTP(response, httptest.NewRequest("POST", "/upload/"+w.names[0], io.MultiReader(strings.NewReader("x"), rest)))
				if took := time.Since(start); response.Code != c.want || took > time.Second {
					t.Errorf("got %d %s after %v of virtual time", response.Code, response.Body, took)
				}
			})
		})
	}
}
