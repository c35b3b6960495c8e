package httpproxy_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

var longTransfers = map[string]ordinary{
	"upload":   {method: "PUT", upload: 60, serve: stores},
	"download": {method: "GET", serve: streams(60, "Content-Length", "60")},
	"export":   {method: "GET", serve: streams(60, "Content-Type", "text/csv")},
}

func TestDrainWaitsForLongTransfers(t *testing.T) {
	for name, o := range longTransfers {
		for _, stops := range []string{"owner", "sender"} {
			t.Run(name+"/"+stops, func(t *testing.T) {
				inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) { o.serve(w, r) }, func(s *rollout) {
					s.old.server.WriteTimeout = 0
					want := s.result(o, s.old.addr)
					s.drains.Go(func() { s.want(s.result(o, s.next.addr), "200 ", want) })
					time.Sleep(25 * time.Second)
					ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
					defer cancel()
					err := map[string]*replica{"owner": s.old, "sender": s.next}[stops].Drain(ctx)
					s.drains.Wait()
					if err != nil || s.log.count("[WARN]") > 0 {
						s.Errorf("the drain returned %v, and the log is:\n%s", err, &s.log.text)
					}
				})
			})
		}
	}
}

func TestStalledUploadIsHung(t *testing.T) {
	inRollout(t, "HTTP1", func(w http.ResponseWriter, r *http.Request, _ string) { stores(w, r) }, func(s *rollout) {
		must(s.client.Post(s.old.url(), "", io.MultiReader(strings.NewReader("early"), pausedBody{30 * time.Second}))).Body.Close()
		if s.log.count("kind=hung") != 1 {
			s.Errorf("the log is:\n%s", &s.log.text)
		}
	})
}

func TestCutStreamOfGRPCIsUnavailable(t *testing.T) {
	inRollout(t, "HTTP2", untilCancelled(flush("Trailer", "Grpc-Status"), setStatus("1")), func(s *rollout) {
		time.AfterFunc(time.Second, s.cordon)
		response := must(s.client.Post(s.next.url(), "application/grpc", nil))
		defer response.Body.Close()
		must(io.ReadAll(response.Body))
		s.want(response.Trailer.Get("Grpc-Status"), "14")
	})
}
