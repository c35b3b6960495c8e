package tenuregrpc_test

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// A ledger is a tenant whose storage fails after some commits.
type ledger struct {
	pb.UnimplementedTestServiceServer
	commits, storable atomic.Int64
}

func newLedger(t *testing.T) (*ledger, *service) {
	l, s := new(ledger), newService(t)
	s.work = func(context.Context, *holder.Lease) error { l.commits.Add(1); return nil }
	s.configure = func(c *fleet.Config[*holder.Lease]) {
		c.Sync = func(*holder.Lease, context.Context) error {
			if l.commits.Load() > l.storable.Load() {
				return errors.New("the disk is full")
			}
			return nil
		}
	}
	return l, s
}

// StreamingOutputCall commits before its header, its two messages and its status.
func (l *ledger) StreamingOutputCall(_ *pb.StreamingOutputCallRequest, stream pb.TestService_StreamingOutputCallServer) error {
	l.commits.Add(1)
	stream.SendHeader(metadata.Pairs("committed", "1"))
	for range 2 {
		l.commits.Add(1)
		stream.Send(&pb.StreamingOutputCallResponse{})
	}
	l.commits.Add(1)
	return nil
}

func TestResponseRevealsOnlyDurableCommits(t *testing.T) {
	l, s := newLedger(t)
	owner, entry := s.start()
	for kind, call := range kinds {
		for _, at := range []*replica{owner, entry} {
			l.storable.Store(l.commits.Load() + 1)
			_, err := call(s.as("ann"), at.client)
			s.wantCode(kind, err, codes.OK)
			got, err := call(s.as("ann"), at.client)
			s.wantCode(kind, err, codes.Unavailable)
			if got != "" && got != "0" {
				t.Errorf("%s at %s: received %q, which is not durable", kind, at.name, got)
			}
		}
	}
}

func TestStreamEndsAtTheLastDurableCommit(t *testing.T) {
	l, s := newLedger(t)
	owner, _ := s.start()
	server, listener := grpc.NewServer(grpc.StreamInterceptor(owner.router.Stream)), must(net.Listen("tcp", "127.0.0.1:0"))
	pb.RegisterTestServiceServer(server, l)
	go server.Serve(listener)
	defer server.Stop()
	client := pb.NewTestServiceClient(s.dial("passthrough:///" + listener.Addr().String()))
	for durable := range 5 {
		l.storable.Store(l.commits.Load() + int64(durable))
		stream := must(client.StreamingOutputCall(s.as("ann"), &pb.StreamingOutputCallRequest{}))
		header, _ := stream.Header()
		revealed := len(header["committed"])
		_, err := stream.Recv()
		for ; err == nil; _, err = stream.Recv() {
			revealed++
		}
		if err == io.EOF {
			revealed++
		} else {
			s.wantCode("stream", err, codes.Unavailable)
		}
		if revealed != durable {
			t.Errorf("the client saw %d commits, and %d are durable", revealed, durable)
		}
	}
}
