package tenuregrpc_test

import (
	"context"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	tenuregrpc "example.com/tenure/integrations/grpc"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
	tenureservice "example.com/tenure/service"
)

// serveGRPC adds a gRPC server on a second port to a replica. addr returns that port's address
// on another replica.
func serveGRPC(replica *tenureservice.Replica, f *fleet.Fleet[*account], l net.Listener, addr func(fleet.Owner) string) {
	router := tenuregrpc.New(f, tenuregrpc.Config{Tenant: tenuregrpc.Metadata("tenant"), Addr: addr})
	server := grpc.NewServer(grpc.ChainUnaryInterceptor(router.Unary), grpc.ChainStreamInterceptor(router.Stream))
	pb.RegisterTestServiceServer(server, &accounts{router: router})
	replica.Go(func(ctx context.Context) error {
		defer router.Close()
		context.AfterFunc(ctx, server.GracefulStop)
		return server.Serve(f.Listener(l))
	})
}

func TestSecondPortOfAReplica(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	peers := []node.Peer{{ID: "r1", Addr: freeport.For(t)}}
	addrs := map[string]string{"r1": freeport.For(t), "r2": freeport.For(t)}
	start := func(id string) (f *fleet.Fleet[*account], stop func() error) {
		replica := must(tenureservice.Start(t.Context(), "accounts", &tenureservice.Options{
			ID: id, Peers: peers, HTTP: freeport.For(t), Data: t.TempDir(), NoStore: true, Logger: hclog.NewNullLogger(),
		}))
		f = must(tenureservice.Join(t.Context(), replica, fleet.Config[*account]{
			Tenants: fleet.OnDemand(fleet.Demand{}),
			Open:    func(context.Context, string, *holder.Lease) (*account, error) { return &account{id}, nil },
		}))
		serveGRPC(replica, f, must(net.Listen("tcp", addrs[id])), func(o fleet.Owner) string { return addrs[o.Replica] })
		ctx, cancel := context.WithCancel(context.Background())
		served := make(chan error, 1)
		go func() { served <- replica.Serve(ctx, http.NotFoundHandler()) }()
		stop = sync.OnceValue(func() error {
			cancel()
			return <-served
		})
		t.Cleanup(func() { _ = stop() })
		for replica.Ready() != nil {
			time.Sleep(10 * time.Millisecond)
		}
		return f, stop
	}
	start("r1")
	second, stopSecond := start("r2")
	tenant := "a"
	for second.Do(t.Context(), tenant, func(context.Context, *account) error { return nil }) != nil {
		tenant += "a" // until one belongs to r2
	}
	conn := must(grpc.NewClient(addrs["r1"], grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer conn.Close()
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(t.Context(), "tenant", tenant), time.Minute)
	defer cancel()
	call := func() string {
		response, err := pb.NewTestServiceClient(conn).UnaryCall(ctx, &pb.SimpleRequest{})
		if err != nil {
			t.Fatal(err)
		}
		return response.GetUsername()
	}
	if at := call(); at != "r2" {
		t.Fatalf("the call ran on %s", at)
	}
	go stopSecond()
	for call() != "r1" {
	}
	if err := stopSecond(); err != nil {
		t.Error(err)
	}
}
