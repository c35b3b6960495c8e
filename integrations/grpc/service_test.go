package tenuregrpc_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	tenuregrpc "example.com/tenure/integrations/grpc"
)

// A service runs gRPC's own test service on loopback sockets.
type service struct {
	*testing.T
	store     *holdertest.Store
	configure func(*fleet.Config[*holder.Lease])
	routing   tenuregrpc.Config
	arrive    func(context.Context, *replica)            // runs before the router
	work      func(context.Context, *holder.Lease) error // runs first in every handler
	executed  atomic.Int64
}

type replica struct {
	pb.UnimplementedTestServiceServer
	s          *service
	name, addr string
	fleet      *fleet.Fleet[*holder.Lease]
	router     *tenuregrpc.Router[*holder.Lease]
	server     *grpc.Server
	conn       *grpc.ClientConn
	client     pb.TestServiceClient
}

func must[V any](value V, err error) V {
	if err != nil {
		panic(err)
	}
	return value
}

func newService(t *testing.T) *service {
	return &service{
		T: t, store: holdertest.NewStore(tenure.MonotonicClock()), configure: func(*fleet.Config[*holder.Lease]) {},
		arrive: func(context.Context, *replica) {}, work: func(context.Context, *holder.Lease) error { return nil },
	}
}

func (s *service) as(tenant string) context.Context {
	return metadata.AppendToOutgoingContext(s.Context(), "tenant", tenant)
}

func (s *service) dial(target string, options ...grpc.DialOption) *grpc.ClientConn {
	conn := must(grpc.NewClient(target, append(options, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithAuthority("svc.example"), grpc.WithUserAgent("app"), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)))...))
	s.Cleanup(func() { conn.Close() })
	return conn
}

func (s *service) join(name string) *replica { return s.joinAt(name, "127.0.0.1:0") }

func (s *service) joinAt(name, addr string) *replica {
	l := must(net.Listen("tcp", addr))
	r := &replica{s: s, name: name, addr: l.Addr().String()}
	cfg := fleet.Config[*holder.Lease]{
		Name: "svc", Cluster: s.store, Replica: name, Addr: r.addr, TTL: time.Minute, Patience: 20 * time.Second,
		Open: func(_ context.Context, _ string, lease *holder.Lease) (*holder.Lease, error) { return lease, nil },
	}
	s.configure(&cfg)
	r.fleet = must(fleet.Join(s.Context(), cfg))
	r.router = tenuregrpc.New(r.fleet, s.routing)
	r.server = grpc.NewServer(
		grpc.ChainUnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			s.arrive(ctx, r)
			return next(ctx, req)
		}, r.router.Unary),
		grpc.ChainStreamInterceptor(func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
			s.arrive(ss.Context(), r)
			return next(srv, ss)
		}, r.router.Stream))
	pb.RegisterTestServiceServer(r.server, r)
	grpc_health_v1.RegisterHealthServer(r.server, health.NewServer())
	go r.server.Serve(r.fleet.Listener(l))
	s.Cleanup(func() {
		r.server.Stop()
		r.router.Close()
		r.fleet.Close()
	})
	r.conn = s.dial("passthrough:///" + r.addr)
	r.client = pb.NewTestServiceClient(r.conn)
	return r
}

// start returns the owner of the tenant "ann", and another replica.
func (s *service) start() (owner, entry *replica) { return s.startAt("127.0.0.1:0") }

func (s *service) startAt(addr string) (owner, entry *replica) {
	owner = s.joinAt("owner", addr)
	s.eventually(func() bool {
		return owner.fleet.Do(s.Context(), "ann", func(context.Context, *holder.Lease) error { return nil }) == nil
	})
	return owner, s.join("entry")
}

func (s *service) eventually(done func() bool) {
	s.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			s.Fatal("timed out")
		}
	}
}

func (r *replica) shutdown() {
	drained := r.fleet.Drain(r.s.Context())
	r.server.GracefulStop()
	r.router.Close()
	if err := errors.Join(drained, r.fleet.Close()); err != nil {
		r.s.Error(err)
	}
}

func (r *replica) work(ctx context.Context) error {
	r.s.executed.Add(1)
	return r.s.work(ctx, r.router.Tenant(ctx))
}

func (r *replica) EmptyCall(context.Context, *pb.Empty) (*pb.Empty, error) { return &pb.Empty{}, nil }

func (r *replica) UnaryCall(ctx context.Context, req *pb.SimpleRequest) (*pb.SimpleResponse, error) {
	return &pb.SimpleResponse{Payload: payload(int(req.ResponseSize))}, r.work(ctx)
}

// StreamingOutputCall ignores send errors, as a careless handler does.
func (r *replica) StreamingOutputCall(req *pb.StreamingOutputCallRequest, stream pb.TestService_StreamingOutputCallServer) error {
	err := r.work(stream.Context())
	for _, p := range req.ResponseParameters {
		stream.Send(&pb.StreamingOutputCallResponse{Payload: payload(int(p.Size))})
	}
	return err
}

func (r *replica) StreamingInputCall(stream pb.TestService_StreamingInputCallServer) error {
	var total int32
	for err := r.work(stream.Context()); err != io.EOF; {
		if err != nil {
			return err
		}
		var req *pb.StreamingInputCallRequest
		req, err = stream.Recv()
		total += int32(len(req.GetPayload().GetBody()))
	}
	return stream.SendAndClose(&pb.StreamingInputCallResponse{AggregatedPayloadSize: total})
}

// FullDuplexCall echoes, and ignores receive errors.
func (r *replica) FullDuplexCall(stream pb.TestService_FullDuplexCallServer) error {
	result := r.work(stream.Context())
	for req, err := stream.Recv(); err == nil; req, err = stream.Recv() {
		stream.Send(&pb.StreamingOutputCallResponse{Payload: req.Payload})
	}
	return result
}

func payload(size int) *pb.Payload { return &pb.Payload{Body: make([]byte, size)} }

// kinds makes each kind of call, and returns the sizes that it receives.
var kinds = map[string]func(context.Context, pb.TestServiceClient, ...grpc.CallOption) (string, error){
	"unary": func(ctx context.Context, c pb.TestServiceClient, options ...grpc.CallOption) (string, error) {
		response, err := c.UnaryCall(ctx, &pb.SimpleRequest{ResponseSize: 5 << 20}, options...)
		return fmt.Sprint(len(response.GetPayload().GetBody())), err
	},
	"server stream": func(ctx context.Context, c pb.TestServiceClient, options ...grpc.CallOption) (string, error) {
		return sizes(must(c.StreamingOutputCall(ctx, &pb.StreamingOutputCallRequest{ResponseParameters: []*pb.ResponseParameters{{Size: 1}, {Size: 2}}}, options...)))
	},
	"client stream": func(ctx context.Context, c pb.TestServiceClient, options ...grpc.CallOption) (string, error) {
		stream := must(c.StreamingInputCall(ctx, options...))
		for i := range 100 {
			stream.Send(&pb.StreamingInputCallRequest{Payload: payload(100 * i)})
		}
		response, err := stream.CloseAndRecv()
		return fmt.Sprint(response.GetAggregatedPayloadSize()), err
	},
	"bidirectional": func(ctx context.Context, c pb.TestServiceClient, options ...grpc.CallOption) (string, error) {
		stream := must(c.FullDuplexCall(ctx, options...))
		for i := range 3 {
			stream.Send(&pb.StreamingOutputCallRequest{Payload: payload(i)})
		}
		stream.CloseSend()
		return sizes(stream)
	},
}

func sizes(stream pb.TestService_StreamingOutputCallClient) (all string, _ error) {
	for {
		response, err := stream.Recv()
		if err == io.EOF {
			return all, nil
		} else if err != nil {
			return all, err
		}
		all += fmt.Sprint(len(response.GetPayload().GetBody()), " ")
	}
}
