package tenuregrpc_test

import (
	"context"
	"fmt"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	tenuregrpc "example.com/tenure/integrations/grpc"
)

type account struct{ name string }

type accounts struct {
	pb.UnimplementedTestServiceServer
	router *tenuregrpc.Router[*account]
}

func (s *accounts) UnaryCall(ctx context.Context, _ *pb.SimpleRequest) (*pb.SimpleResponse, error) {
	account := s.router.Tenant(ctx)
	return &pb.SimpleResponse{Username: account.name}, nil
}

func serve(f *fleet.Fleet[*account], l net.Listener) error {
	router := tenuregrpc.New(f, tenuregrpc.Config{Tenant: tenuregrpc.Metadata("tenant")})
	defer router.Close()
	server := grpc.NewServer(grpc.ChainUnaryInterceptor(router.Unary), grpc.ChainStreamInterceptor(router.Stream))
	pb.RegisterTestServiceServer(server, &accounts{router: router})
	return server.Serve(f.Listener(l))
}

func Example() {
	ctx := context.Background()
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	f := must(fleet.Join(ctx, fleet.Config[*account]{
		Name: "accounts", Cluster: holdertest.NewStore(tenure.MonotonicClock()), Replica: "r1", Addr: l.Addr().String(),
		Open: func(_ context.Context, name string, _ *holder.Lease) (*account, error) { return &account{name}, nil },
	}))
	defer f.Close()
	go serve(f, l)

	conn := must(grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer conn.Close()
	response, err := pb.NewTestServiceClient(conn).UnaryCall(metadata.AppendToOutgoingContext(ctx, "tenant", "ann"), &pb.SimpleRequest{})
	fmt.Println(response.GetUsername(), err)
	// Output: ann <nil>
}
