package httpproxy_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
)

// misbehave responds with size copies of a client's byte, in the way that the query names.
func misbehave(t *testing.T, dir string, late *sync.WaitGroup) func(http.ResponseWriter, *http.Request, string) error {
	return func(w http.ResponseWriter, r *http.Request, _ string) error {
		query := r.URL.Query()
		own, size := []byte(query.Get("own")), must(strconv.Atoi(query.Get("size")))
		if body, _ := io.ReadAll(r.Body); bytes.Count(body, own) != len(body) {
			t.Errorf("the upload of %s has another client's bytes", own)
		}
		if query.Has("file") {
			file := must(os.Open(filepath.Join(dir, string(own))))
			defer file.Close()
			_, err := io.CopyN(w, file, int64(size))
			return err
		}
		row := bytes.Repeat(own, 500)
		for range size / len(row) {
			w.Write(row)
		}
		switch {
		case query.Has("panic"):
			panic("a bug")
		case query.Has("late"):
			late.Go(func() {
				for range 200 {
					w.Write(row)
					w.(http.Flusher).Flush()
				}
			})
		}
		return nil
	}
}

// A slowWriter lets other requests run while it has a buffer, as a slow client does.
type slowWriter struct{ http.ResponseWriter }

func (w slowWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w slowWriter) Write(data []byte) (int, error) {
	time.Sleep(time.Millisecond)
	return w.ResponseWriter.Write(data)
}

// CI runs this test under the race detector.
func TestReusedBuffersKeepClientsApart(t *testing.T) {
	var clients, late sync.WaitGroup
	s, dir := newService(t), t.TempDir()
	s.handshake = true
	s.routes = func(at *replica) http.Handler {
		handler := at.Handle(ann, misbehave(t, dir, &late))
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handler.ServeHTTP(slowWriter{w}, r) })
	}
	owner, entry := s.start()
	var requests atomic.Int32
	for i := range 8 {
		own, at := []byte{'a' + byte(i)}, []*replica{owner, entry}[i%2]
		all := bytes.Repeat(own, 1_300_000)
		must(0, os.WriteFile(filepath.Join(dir, string(own)), all, 0o600))
		transport := &http.Transport{Protocols: new(http.Protocols)}
		transport.Protocols.SetHTTP1(i < 4)
		transport.Protocols.SetUnencryptedHTTP2(i >= 4)
		defer transport.CloseIdleConnections()
		clients.Go(func() {
			for n := i; n < i+20; n++ {
				requests.Add(1)
				how, size := []string{"rows", "file", "panic", "late", "leave"}[n%5], []int{500, 30_000, 600_000, len(all)}[n%4]
				url := fmt.Sprintf("%s?own=%s&size=%d&%s", at.url(), own, size, how)
				var got []byte
				if response, err := transport.RoundTrip(must(http.NewRequest("POST", url, bytes.NewReader(all[:size])))); err == nil {
					limit := int64(2 * len(all))
					if how == "leave" {
						limit = int64(size / 3)
					}
					if response.StatusCode == http.StatusOK {
						got, _ = io.ReadAll(io.LimitReader(response.Body, limit))
					}
					response.Body.Close()
				}
				if mine := bytes.Count(got, own); mine != len(got) || (how == "rows" || how == "file") && mine != size {
					t.Errorf("%s: got %d bytes, of which %d are the client's", url, len(got), mine)
				}
			}
		})
	}
	s.await("half of the requests have begun", func() bool { return requests.Load() >= 80 })
	must(0, fleet.Cordon(t.Context(), s.store, "svc", "owner"))
	clients.Wait()
	must(0, owner.Drain(t.Context()))
	must(0, entry.Close())
	late.Wait()
}

func TestGatheredRowsDoNotLeaveAfterALapse(t *testing.T) {
	for name, end := range map[string]func(http.ResponseWriter){"return": nothing, "flush": flush("A", "b"), "more": write(strings.Repeat("!", 100_000))} {
		inRollout(t, "HTTP1", func(w http.ResponseWriter, _ *http.Request, _ string) {
			write(strings.Repeat("x", 2<<20))(w)
			time.Sleep(12 * time.Second)
			for range 100 {
				write(strings.Repeat("!", 100))(w)
			}
			end(w)
		}, func(s *rollout) {
			until := time.Now().Add(20 * time.Second) // The lease must not resume before the handler has returned.
			s.oldStore.until.Store(&until)
			response := must(s.client.Post(s.old.url(), "", nil))
			defer response.Body.Close()
			if got, err := io.ReadAll(response.Body); err == nil || bytes.ContainsRune(got, '!') {
				s.Errorf("%s: got %d late bytes, and the error %v", name, bytes.Count(got, []byte("!")), err)
			}
		})
	}
}

func TestFlushSendsGatheredRows(t *testing.T) {
	inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) {
		write(strings.Repeat("x", 2<<20))(w)
		flush("A", "b")(w)
		<-r.Context().Done()
	}, func(s *rollout) {
		ctx, cancel := context.WithTimeout(s.Context(), time.Second)
		defer cancel()
		response := must(s.client.Do(must(http.NewRequestWithContext(ctx, "GET", s.next.url(), nil))))
		defer response.Body.Close()
		if _, err := io.CopyN(io.Discard, response.Body, 2<<20+3); err != nil {
			s.Error(err)
		}
	})
}
