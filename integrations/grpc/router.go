// Package tenuregrpc routes gRPC calls to the replica of a fleet that serves their
// tenant, and runs them between two lease checks.
//
//	router := tenuregrpc.New(f, tenuregrpc.Config{Tenant: tenuregrpc.Metadata("tenant")})
//	defer router.Close()
//	server := grpc.NewServer(grpc.ChainUnaryInterceptor(router.Unary), grpc.ChainStreamInterceptor(router.Stream))
//	err := server.Serve(f.Listener(l))
//
// A handler gets its open tenant from [Router.Tenant].
package tenuregrpc

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/local"
)

// NotExecutedKey is a trailer of a failed call that is known not to have run.
const NotExecutedKey = "tenure-not-executed"

// A Config describes how a [Router] routes calls. Every field is optional.
type Config struct {
	// Tenant finds a call's tenant. nil is Metadata("tenant").
	Tenant TenantFunc
	// Skip reports whether a method, as "/package.Service/Method", has no tenant and
	// runs where it arrives. Health checks, reflection and channelz always do.
	Skip func(method string) bool
	// DeleteMethod names a unary method that deletes its tenant. Its handler runs
	// after [fleet.Fleet.Delete] has succeeded, without an open tenant. Check the
	// caller's rights in an interceptor before the router.
	DeleteMethod string
	// Addr returns the address of a replica's gRPC server. nil uses Owner.Addr.
	Addr func(fleet.Owner) string
	// DialOptions apply to connections to other replicas. A server with its own
	// transport credentials needs matching ones here.
	DialOptions []grpc.DialOption
}

// A Router provides the interceptors for one replica. It is safe for concurrent use.
type Router[T any] struct {
	fleet *fleet.Fleet[T]
	cfg   Config
	pool  pool
}

// New returns a router. The server must accept its connections from
// [fleet.Fleet.Listener].
func New[T any](f *fleet.Fleet[T], cfg Config) *Router[T] {
	if cfg.Tenant == nil {
		cfg.Tenant = Metadata("tenant")
	}
	if cfg.Addr == nil {
		cfg.Addr = func(o fleet.Owner) string { return o.Addr }
	}
	return &Router[T]{fleet: f, cfg: cfg, pool: pool{addr: cfg.Addr, options: cfg.DialOptions, conns: make(map[string]*conn)}}
}

// Close closes the connections to other replicas. Call it after stopping the server.
func (r *Router[T]) Close() { r.pool.close() }

// Tenant returns what Open returned for the tenant of a handler's call. It panics
// if the router did not open a tenant for that call.
func (r *Router[T]) Tenant(ctx context.Context) T {
	t, ok := ctx.Value(r).(*T)
	if !ok {
		panic("tenuregrpc: the call has no tenant; install Router.Unary and Router.Stream, and check Config.Skip")
	}
	return *t
}

// Forwarded reports whether another member of the fleet forwarded a call.
// Interceptors before the router run on both replicas, and can use this to run once.
func (r *Router[T]) Forwarded(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	return ok && r.fleet.FromReplica(p.LocalAddr)
}

// Unary is a [grpc.UnaryServerInterceptor].
func (r *Router[T]) Unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if r.skips(info.FullMethod) {
		return handler(ctx, req)
	}
	message, err := asMessage(req)
	if err != nil {
		return nil, err
	}
	c, err := r.begin(ctx, info.FullMethod, func() (proto.Message, error) { return message, nil })
	if err != nil {
		return nil, err
	}
	var response any
	deletes := info.FullMethod == r.cfg.DeleteMethod
	err = r.route(c, fleet.Call[T]{
		Delete: deletes,
		Size:   proto.Size(message),
		Serve: func(ctx context.Context, t T, _ *holder.Lease) (err error) {
			response, err = handler(context.WithValue(ctx, r, &t), req)
			return c.handled(err)
		},
		Forward: func(_ context.Context, to fleet.Hop) (fleet.Outcome, error) {
			_, output := messageTypes(c.method)
			reply := output.New().Interface()
			outcome, err := c.forwardUnary(to, message, reply)
			if err == nil {
				response = reply
			}
			return outcome, err
		},
	})
	if err != nil {
		return nil, err
	}
	if deletes && response == nil { // on this replica
		return handler(c.ctx, req)
	}
	return response, nil
}

// Stream is a [grpc.StreamServerInterceptor]. It calls the fleet's Sync and checks the
// lease before each message that the handler sends.
func (r *Router[T]) Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if r.skips(info.FullMethod) {
		return handler(srv, ss)
	}
	input, _ := messageTypes(info.FullMethod)
	in := newInbox(ss, input)
	c, err := r.begin(ss.Context(), info.FullMethod, in.peek)
	if err != nil {
		return err
	}
	_, hasDeadline := c.ctx.Deadline()
	finite := hasDeadline || !info.IsServerStream // any other stream may be a subscription
	drained := r.fleet.Drained()
	if finite {
		drained = r.fleet.LastCall()
	}
	return r.route(c, fleet.Call[T]{
		Serve: func(ctx context.Context, t T, _ *holder.Lease) error {
			in.stopKeeping()
			gate := local.GateOf(ctx)
			markStream := gate.MarkStream
			if finite {
				markStream = gate.MarkFiniteStream
			}
			defer time.AfterFunc(longLived, markStream).Stop()
			gated := &gatedStream{ServerStream: ss, ctx: context.WithValue(ctx, r, &t), gate: gate, markStream: markStream, streams: info.IsServerStream, in: in}
			return c.handled(gated.result(handler(srv, gated)))
		},
		Forward: func(_ context.Context, to fleet.Hop) (fleet.Outcome, error) {
			return c.forwardStream(drained, finite, to, ss, in)
		},
	})
}

func (r *Router[T]) skips(method string) bool {
	for _, prefix := range []string{"/grpc.health.", "/grpc.reflection.", "/grpc.channelz."} {
		if strings.HasPrefix(method, prefix) {
			return true
		}
	}
	return r.cfg.Skip != nil && r.cfg.Skip(method)
}

// A call is one RPC on its way to a tenant.
type call struct {
	ctx            context.Context // with the client's metadata and address
	method, tenant string
	forwarded      bool
	pool           *pool
	refusal        error // see handled
}

// handled returns a handler's error as the fleet should count it. A status that blames the
// client is an ordinary result, so it is kept aside until the gate has passed.
func (c *call) handled(err error) error {
	if s, ok := err.(interface{ GRPCStatus() *status.Status }); ok && errors.Unwrap(err) == nil &&
		!slices.Contains(serverFaults, s.GRPCStatus().Code()) {
		c.refusal = err
		return nil
	}
	return err
}

var serverFaults = []codes.Code{codes.Unknown, codes.Internal, codes.Unavailable, codes.DataLoss, codes.DeadlineExceeded, codes.Canceled}

// A hiddenError shows the client only a status. Interceptors can still match its cause.
type hiddenError struct {
	status *status.Status
	cause  error
}

func (e *hiddenError) Error() string              { return e.status.Err().Error() }
func (e *hiddenError) GRPCStatus() *status.Status { return e.status }
func (e *hiddenError) Unwrap() error              { return e.cause }

func (r *Router[T]) begin(ctx context.Context, method string, request func() (proto.Message, error)) (c *call, err error) {
	c = &call{ctx: ctx, method: method, forwarded: r.Forwarded(ctx), pool: &r.pool}
	if c.forwarded {
		c.ctx = restore(ctx)
	}
	if c.tenant, err = r.cfg.Tenant(c.ctx, request); err != nil {
		return nil, err
	}
	if sent := lastValue(ctx, keyTenant); c.forwarded && sent != c.tenant {
		return nil, status.Errorf(codes.Internal, "cannot forward %s: its tenant is %.64q at the sender and %.64q at the owner", method, sent, c.tenant)
	}
	return c, nil
}

// route runs a call and converts the fleet's errors to statuses.
func (r *Router[T]) route(c *call, routed fleet.Call[T]) error {
	routed.Tenant, routed.Method = c.tenant, c.method
	if c.forwarded {
		routed.Forward = nil
	}
	outcome, err := r.fleet.Route(c.ctx, routed)
	// The sender's view of the tenant may be newer or older than this replica's.
	declined := outcome == fleet.NotExecuted && c.forwarded && (!errors.Is(err, tenure.ErrUnavailable) || errors.Is(err, fleet.ErrClosed))
	if outcome == fleet.NotExecuted {
		key := NotExecutedKey
		if declined {
			key = keyDeclined
			_ = grpc.SetHeader(c.ctx, metadata.Pairs(key, "1")) // so that an interceptor's header is not relayed
		}
		_ = grpc.SetTrailer(c.ctx, metadata.Pairs(key, "1")) // fails only if the client has gone
	}
	code := codes.Unavailable
	switch _, isStatus := status.FromError(err); {
	case err == nil:
		return c.refusal
	case errors.Is(err, fleet.ErrNoTenant) && outcome == fleet.NotExecuted:
		code = codes.NotFound
	case errors.Is(err, fleet.ErrNoTenant) && !errors.Is(err, tenure.ErrFenced): // a former owner cannot know
		return status.Error(codes.NotFound, fleet.ErrNoTenant.Error())
	case routed.Delete && errors.Is(err, errors.ErrUnsupported):
		return status.Error(codes.Unimplemented, "deletion is unsupported: the fleet needs OnDemand and Erase")
	case outcome == fleet.Done && isStatus:
		return err
	case c.ctx.Err() != nil:
		return status.FromContextError(c.ctx.Err()).Err()
	case declined:
		return status.Error(code, "another replica serves the tenant")
	case outcome == fleet.Done:
		return &hiddenError{status.New(status.FromContextError(err).Code(), r.fleet.ErrorText(c.tenant, c.method, outcome, err)), err}
	}
	return status.Error(code, r.fleet.ErrorText(c.tenant, c.method, outcome, err))
}
