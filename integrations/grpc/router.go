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
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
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
		Serve: func(ctx context.Context, t T, _ *holder.Lease) (err error) {
			response, err = handler(context.WithValue(ctx, r, &t), req)
			return err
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

// Stream is a [grpc.StreamServerInterceptor]. It checks the lease before each
// message that the handler sends.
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
	return r.route(c, fleet.Call[T]{
		Serve: func(ctx context.Context, t T, lease *holder.Lease) error {
			in.stopKeeping()
			gated := &gatedStream{ServerStream: ss, ctx: context.WithValue(ctx, r, &t), lease: lease, in: in}
			return gated.result(handler(srv, gated))
		},
		Forward: func(_ context.Context, to fleet.Hop) (fleet.Outcome, error) {
			return c.forwardStream(r.fleet.Drained(), to, ss, in)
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
}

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
	if outcome == fleet.NotExecuted {
		key := NotExecutedKey
		// The sender's view of the tenant may be newer or older than this replica's.
		if c.forwarded && (!errors.Is(err, tenure.ErrUnavailable) || errors.Is(err, fleet.ErrClosed)) {
			key = keyDeclined
			_ = grpc.SetHeader(c.ctx, metadata.Pairs(key, "1")) // so that an interceptor's header is not relayed
		}
		_ = grpc.SetTrailer(c.ctx, metadata.Pairs(key, "1")) // fails only if the client has gone
	}
	switch {
	case errors.Is(err, fleet.ErrNoTenant):
		return status.Error(codes.NotFound, err.Error())
	case routed.Delete && errors.Is(err, errors.ErrUnsupported):
		return status.Error(codes.Unimplemented, err.Error())
	case outcome == fleet.Done:
		return err
	case c.ctx.Err() != nil:
		return status.FromContextError(c.ctx.Err()).Err()
	}
	return status.Error(codes.Unavailable, err.Error())
}
