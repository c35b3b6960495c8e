package tenuregrpc_test

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"

	"example.com/tenure/fleet"
	tenuregrpc "example.com/tenure/integrations/grpc"
	"example.com/tenure/internal/testdata/ways"
)

func TestOneOwner(t *testing.T) {
	ways.InVirtualTime(t, "grpc", map[string]ways.Contender{
		"a unary gRPC call": contender(func(ctx context.Context, c *ways.Candidate, client pb.TestServiceClient) error {
			return c.OwnByRequests(ctx, func(ctx context.Context) error {
				_, err := client.EmptyCall(ctx, &pb.Empty{})
				return err
			})
		}),
		"a gRPC stream": contender(func(ctx context.Context, c *ways.Candidate, client pb.TestServiceClient) error {
			var stream pb.TestService_FullDuplexCallClient
			return c.OwnByRequests(ctx, func(context.Context) (err error) {
				if stream == nil {
					stream, err = client.FullDuplexCall(ctx)
					if err != nil {
						return err
					}
				}
				_ = stream.Send(&pb.StreamingOutputCallRequest{}) // Recv returns the status.
				_, err = stream.Recv()
				if err != nil {
					stream = nil
				}
				return err
			})
		}),
	})
}

// responder responds to each call and to each message of a stream.
type responder struct {
	pb.UnimplementedTestServiceServer
}

func (responder) EmptyCall(context.Context, *pb.Empty) (*pb.Empty, error) { return &pb.Empty{}, nil }

func (responder) FullDuplexCall(stream pb.TestService_FullDuplexCallServer) error {
	for {
		if _, err := stream.Recv(); err != nil {
			return err
		}
		if err := stream.Send(&pb.StreamingOutputCallResponse{}); err != nil {
			return err
		}
	}
}

// contender gives call a client of the candidate's own server. The fleet has no addresses and so cannot
// forward. Each response therefore comes from the candidate.
func contender(call func(context.Context, *ways.Candidate, pb.TestServiceClient) error) ways.Contender {
	return func(ctx context.Context, c *ways.Candidate) error {
		f, err := fleet.Join(ctx, c.FleetConfig())
		if err != nil {
			return err
		}
		defer f.Close()
		router := tenuregrpc.New(f, tenuregrpc.Config{})
		defer router.Close()
		server := grpc.NewServer(grpc.UnaryInterceptor(router.Unary), grpc.StreamInterceptor(router.Stream))
		defer server.Stop()
		pb.RegisterTestServiceServer(server, responder{})
		addr := c.Name + "-" + c.Key + ":1"
		go server.Serve(f.Listener(must(c.Network.Listen(addr))))
		conn := must(grpc.NewClient("passthrough:///"+addr, grpc.WithContextDialer(c.Network.Dial), grpc.WithTransportCredentials(insecure.NewCredentials())))
		defer conn.Close()
		return call(metadata.AppendToOutgoingContext(ctx, "tenant", ways.Tenant), c, pb.NewTestServiceClient(conn))
	}
}
