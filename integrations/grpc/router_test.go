package tenuregrpc_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/health/grpc_health_v1"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	tenuregrpc "example.com/tenure/integrations/grpc"
	"example.com/tenure/internal/freeport"
)

func (s *service) wantCode(what string, err error, want codes.Code) {
	s.Helper()
	if status.Code(err) != want {
		s.Errorf("%s: got %v, want %v", what, err, want)
	}
}

func impatient(c *fleet.Config[*holder.Lease]) { c.Patience = 500 * time.Millisecond }

func mutualTLS(t *testing.T) *auth.TLS {
	ca, dir := must(auth.NewAuthority("test")), t.TempDir()
	issued := must(ca.Issue("lease"))
	write := func(name string, data []byte) string {
		path := filepath.Join(dir, name)
		return must(path, os.WriteFile(path, data, 0o600))
	}
	return &auth.TLS{Credentials: must(auth.Files(write("crt", issued.Cert), write("key", issued.Key), write("ca", ca.Cert)))}
}

// Each call has the same result at the owner, through another replica, and when its
// tenant moves while it is on its way.
func TestHopIsInvisible(t *testing.T) {
	for _, code := range []codes.Code{codes.OK, codes.NotFound, codes.Unavailable} {
		t.Run(code.String(), func(t *testing.T) {
			s, settings := newService(t), mutualTLS(t)
			s.configure = func(c *fleet.Config[*holder.Lease]) { c.TLS = settings }
			s.routing.Tenant = func(ctx context.Context, request func() (proto.Message, error)) (string, error) {
				_, err := request() // the handler must still get this message
				return "ann", err
			}
			s.work = func(ctx context.Context, _ *holder.Lease) error {
				md, _ := metadata.FromIncomingContext(ctx)
				from, _ := peer.FromContext(ctx)
				deadline, _ := ctx.Deadline()
				grpc.SetHeader(ctx, metadata.Pairs("seen-bin", fmt.Sprint(md, from.Addr, time.Until(deadline).Round(time.Hour))))
				grpc.SetTrailer(ctx, metadata.Pairs("cost", "1", "cost", "2"))
				if code == codes.OK {
					return nil
				}
				return must(status.New(code, "from the handler").WithDetails(payload(3))).Err()
			}
			var moving atomic.Bool
			var held atomic.Int64
			var calls sync.WaitGroup
			moved := make(chan struct{})
			s.arrive = func(_ context.Context, r *replica) {
				if r.name == "owner" && moving.Load() {
					held.Add(1) // a sender whose view lags can come back after the move
					<-moved
				}
			}
			observe := func(kind string, at *replica) string {
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Hour)
				defer cancel()
				ctx = metadata.AppendToOutgoingContext(ctx, "traceparent", "00-1-2-01", "raw-bin", "\x00\xff", "raw-bin", "")
				var header, trailer metadata.MD
				var conn peer.Peer
				got, err := kinds[kind](ctx, at.client, grpc.Header(&header), grpc.Trailer(&trailer), grpc.Peer(&conn))
				s.wantCode(kind, err, code)
				return strings.ReplaceAll(fmt.Sprint(got, status.Convert(err).Proto(), header, trailer), conn.LocalAddr.String(), "CLIENT")
			}
			owner, entry := s.start()
			entries, direct := []*replica{entry, s.join("third")}, make(map[string]string)
			check := func(kind string, at *replica) {
				if got := observe(kind, at); got != direct[kind] {
					t.Errorf("%s (moving: %t):\n got %q\nwant %q", kind, moving.Load(), got, direct[kind])
				}
			}
			for kind := range kinds {
				direct[kind] = observe(kind, owner)
				check(kind, entry)
			}
			moving.Store(true)
			for kind := range kinds {
				for _, at := range entries {
					calls.Go(func() { check(kind, at) })
				}
			}
			s.eventually(func() bool { return int(held.Load()) == len(kinds)*len(entries) })
			if err := owner.fleet.Drain(t.Context()); err != nil {
				t.Error(err)
			}
			close(moved)
			calls.Wait()
			if got, want := int(s.executed.Load()), 4*len(kinds); got != want {
				t.Errorf("handlers ran %d times for %d calls", got, want)
			}
		})
	}
}

func TestNothingIsSentWithoutTheLease(t *testing.T) {
	for kind, call := range kinds {
		s := newService(t)
		s.work = func(_ context.Context, lease *holder.Lease) error { return lease.Release(t.Context()) }
		_, entry := s.start()
		var trailer metadata.MD
		got, err := call(s.as("ann"), entry.client, grpc.Trailer(&trailer))
		s.wantCode(kind, err, codes.Unavailable)
		if got != "" && got != "0" || s.executed.Load() != 1 || trailer[tenuregrpc.NotExecutedKey] != nil {
			t.Errorf("%s: received %q and %v after %d executions", kind, got, trailer, s.executed.Load())
		}
	}
}

func TestCrashIsNotRetried(t *testing.T) {
	for kind, call := range kinds {
		s := newService(t)
		var owner atomic.Pointer[replica]
		s.work = func(ctx context.Context, _ *holder.Lease) error {
			go owner.Load().server.Stop()
			<-ctx.Done()
			<-t.Context().Done()
			return nil
		}
		first, entry := s.start()
		owner.Store(first)
		if _, err := call(s.as("ann"), entry.client); !strings.Contains(fmt.Sprint(err), "may have been") {
			t.Errorf("%s: got %v, want an unknown outcome", kind, err)
		}
	}
}

func TestAddressReused(t *testing.T) {
	s, other := newService(t), newService(t)
	s.configure = impatient
	owner, entry := s.startAt(freeport.For(t)) // an outgoing connection could take an ephemeral port
	must(owner.client.UnaryCall(s.as("ann"), &pb.SimpleRequest{}))
	owner.server.Stop()
	other.joinAt("owner", owner.addr)
	_, err := entry.client.UnaryCall(s.as("ann"), &pb.SimpleRequest{})
	if !strings.Contains(fmt.Sprint(err), "not applied") || other.executed.Load() > 0 {
		t.Errorf("got %v, and the other fleet ran %d calls", err, other.executed.Load())
	}
}

// Neither a silent client nor one that does not read keeps a stream open after a drain.
func TestStreamsEndAtShutdown(t *testing.T) {
	for _, leaving := range []string{"owner", "entry"} {
		s := newService(t)
		s.configure = impatient
		owner, entry := s.start()
		silent := must(entry.client.FullDuplexCall(s.as("ann")))
		stalled := must(entry.client.StreamingOutputCall(s.as("ann"), &pb.StreamingOutputCallRequest{
			ResponseParameters: slices.Repeat([]*pb.ResponseParameters{{Size: 1 << 20}}, 60),
		}))
		s.eventually(func() bool { return s.executed.Load() == 2 })
		r := map[string]*replica{"owner": owner, "entry": entry}[leaving]
		if err := r.fleet.Drain(t.Context()); err != nil {
			t.Error(err)
		}
		for _, stream := range []pb.TestService_StreamingOutputCallClient{silent, stalled} {
			_, err := sizes(stream)
			s.wantCode(leaving+" leaves", err, codes.Unavailable)
		}
		r.server.GracefulStop()
	}
}

// The client has no retry policy.
func TestRollingRestart(t *testing.T) {
	s := newService(t)
	replicas := []*replica{s.join("r0"), s.join("r1"), s.join("r2")}
	addresses := func() (state resolver.State) {
		for _, r := range replicas {
			state.Addresses = append(state.Addresses, resolver.Address{Addr: r.addr})
		}
		return state
	}
	names := manual.NewBuilderWithScheme("test")
	names.InitialState(addresses())
	conn := s.dial("test:///svc", grpc.WithResolvers(names), grpc.WithDefaultServiceConfig(`{"loadBalancingConfig":[{"round_robin":{}}]}`))
	var stop atomic.Bool
	var calls atomic.Int64
	var load sync.WaitGroup
	for range 8 {
		load.Go(func() {
			for ; !stop.Load(); time.Sleep(time.Millisecond) {
				_, err := pb.NewTestServiceClient(conn).UnaryCall(s.as(fmt.Sprint("t", calls.Add(1)%31)), &pb.SimpleRequest{})
				s.wantCode("call", err, codes.OK)
			}
		})
	}
	for i, old := range replicas {
		before := calls.Load()
		s.eventually(func() bool { return calls.Load() > before+300 && conn.GetState() == connectivity.Ready })
		old.shutdown()
		replicas[i] = s.join(old.name)
		names.UpdateState(addresses())
	}
	stop.Store(true)
	load.Wait()
	t.Logf("%d calls", calls.Load())
	if s.executed.Load() != calls.Load() {
		t.Errorf("handlers ran %d times for %d calls", s.executed.Load(), calls.Load())
	}
}

func TestOnDemand(t *testing.T) {
	s := newService(t)
	var erased atomic.Int64
	s.routing.DeleteMethod = pb.TestService_EmptyCall_FullMethodName
	s.configure = func(c *fleet.Config[*holder.Lease]) {
		c.Patience = time.Second
		c.Tenants = fleet.OnDemand(fleet.Demand{Idle: time.Hour, MaxOpen: 1, Exists: func(_ context.Context, name string) (bool, error) { return name != "nobody", nil }})
		c.Erase = func(context.Context, string, *holder.Lease) error { erased.Add(1); return nil }
		if c.Replica == "entry" {
			c.Open = nil
		}
	}
	owner, gateway := s.start()
	for _, at := range []*replica{owner, gateway} {
		_, err := at.client.UnaryCall(s.as("nobody"), &pb.SimpleRequest{})
		s.wantCode("unknown tenant", err, codes.NotFound)
		_, err = at.client.EmptyCall(s.as("ann"), &pb.Empty{})
		s.wantCode("deletion", err, codes.OK)
	}
	if erased.Load() != 2 {
		t.Errorf("Erase ran %d times for 2 deletions", erased.Load())
	}
	must(gateway.client.FullDuplexCall(s.as("busy")))
	s.eventually(func() bool { return s.executed.Load() == 1 })
	var trailer metadata.MD
	_, err := gateway.client.UnaryCall(s.as("ann"), &pb.SimpleRequest{}, grpc.Trailer(&trailer))
	s.wantCode("full fleet", err, codes.Unavailable)
	if trailer[tenuregrpc.NotExecutedKey] == nil || !strings.Contains(fmt.Sprint(err), fleet.ErrFull.Error()) {
		t.Errorf("a full fleet returns %v with trailer %v", err, trailer)
	}
}

func TestFindingTheTenant(t *testing.T) {
	s := newService(t)
	s.routing.Skip = func(method string) bool { return method == pb.TestService_EmptyCall_FullMethodName }
	r := s.join("r")
	must(r.client.EmptyCall(t.Context(), &pb.Empty{}))
	must(grpc_health_v1.NewHealthClient(r.conn).Check(t.Context(), &grpc_health_v1.HealthCheckRequest{}))
	for what, ctx := range map[string]context.Context{"none": t.Context(), "two": metadata.AppendToOutgoingContext(s.as("a"), "tenant", "b")} {
		_, err := r.client.UnaryCall(ctx, &pb.SimpleRequest{})
		s.wantCode(what, err, codes.InvalidArgument)
	}
	for field, want := range map[string]codes.Code{"username": codes.OK, "hostname": codes.InvalidArgument, "payload": codes.Internal, "typo": codes.Internal} {
		name, err := tenuregrpc.Field(field)(t.Context(), func() (proto.Message, error) { return &pb.SimpleResponse{Username: "ann"}, nil })
		s.wantCode(field, err, want)
		if err == nil && name != "ann" {
			t.Errorf("got tenant %q", name)
		}
	}
}

func TestFailuresAreHiddenFromClients(t *testing.T) {
	cause := fmt.Errorf("open /srv/secret: %w", os.ErrPermission)
	for _, c := range []struct {
		handler, sync error
		want          codes.Code
	}{
		{cause, nil, codes.Unknown},
		{&tenure.UnavailableError{Err: cause}, nil, codes.Unavailable},
		{nil, cause, codes.Unavailable},
		{status.Error(codes.AlreadyExists, "secret"), cause, codes.Unavailable}, // an error can reveal state too
	} {
		s := newService(t)
		var failing atomic.Bool
		s.configure = func(cfg *fleet.Config[*holder.Lease]) {
			cfg.Sync = func(*holder.Lease, context.Context) error {
				if failing.Load() {
					return c.sync
				}
				return nil
			}
		}
		s.work = func(context.Context, *holder.Lease) error { return c.handler }
		_, entry := s.start()
		failing.Store(true)
		for kind, call := range kinds {
			got, err := call(s.as("ann"), entry.client)
			s.wantCode(kind, err, c.want)
			if text := fmt.Sprint(err); strings.Contains(text, "secret") || !strings.Contains(text, "error ID") {
				t.Errorf("%s: the client got %v", kind, err)
			}
			if c.sync != nil && got != "" && got != "0" {
				t.Errorf("%s: the client got %q, which was not synced", kind, got)
			}
		}
	}
}
