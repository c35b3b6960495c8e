package tenuregrpc_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"example.com/tenure/holder"
)

// An ingress can send headers that gRPC's own client refuses, and a handler can respond with them.
func TestHopKeepsAnyHeader(t *testing.T) {
	unusual := metadata.MD{
		"x-geoip-city":  {"Bern", "Zürich", "", "a=b"},
		"x-latin1":      {"Z\xfcrich"},
		"x-tab":         {"a\tb"},
		"x!#$%&'*+^`|~": {"plain"},
		"x+raw-bin":     {"AP8"},
	}
	s := newService(t)
	s.work = func(ctx context.Context, _ *holder.Lease) error {
		md, _ := metadata.FromIncomingContext(ctx)
		grpc.SetHeader(ctx, metadata.Join(unusual, metadata.Pairs("seen", fmt.Sprintf("%+q", md))))
		return grpc.SetTrailer(ctx, unusual)
	}
	owner, entry := s.start()
	ingress := &http.Transport{Protocols: new(http.Protocols)}
	ingress.Protocols.SetUnencryptedHTTP2(true)
	defer ingress.CloseIdleConnections()
	observe := func(method string, at *replica) string {
		emptyMessage := bytes.NewReader(make([]byte, 5))
		request := must(http.NewRequestWithContext(t.Context(), "POST", "http://"+at.addr+"/grpc.testing.TestService/"+method, emptyMessage))
		request.Host = "svc.example"
		request.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}, "Tenant": {"ann"}}
		maps.Copy(request.Header, unusual)
		response := must(ingress.RoundTrip(request))
		defer response.Body.Close()
		must(io.Copy(io.Discard, response.Body))
		if response.Trailer.Get("Grpc-Status") != "0" {
			t.Errorf("%s failed at the %s", method, at.name)
		}
		return fmt.Sprintf("%q %q", response.Header, response.Trailer)
	}
	for _, method := range []string{"UnaryCall", "StreamingOutputCall", "StreamingInputCall", "FullDuplexCall"} {
		want := observe(method, owner)
		got := observe(method, entry)
		if got != want {
			t.Errorf("%s:\n got %s\nwant %s", method, got, want)
		}
	}
}
