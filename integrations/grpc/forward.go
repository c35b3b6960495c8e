package tenuregrpc

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/fleet/local"
	"example.com/tenure/internal/fleet/task"
)

// An attempt is one RPC to another replica.
type attempt struct {
	*call
	conn   *conn
	hopCtx context.Context
	cancel context.CancelFunc

	sent      atomic.Bool // the replica may have received the call
	responded atomic.Bool // the status is the replica's, and not the connection's
}

type attemptKey struct{}

// attempt runs send with a context that carries the call's metadata and deadline.
func (c *call) attempt(to fleet.Hop, send func(*attempt) (fleet.Outcome, error)) (fleet.Outcome, error) {
	conn, err := c.pool.get(to)
	if err != nil {
		return fleet.NotExecuted, err
	}
	defer c.pool.put(conn)
	a := &attempt{call: c, conn: conn}
	a.hopCtx, a.cancel = context.WithCancel(metadata.NewOutgoingContext(context.WithValue(c.ctx, attemptKey{}, a), c.outgoing()))
	defer a.cancel()
	defer context.AfterFunc(to.Gone(), a.cancel)() // a frozen owner never responds
	return send(a)
}

// outcome classifies the result of an attempt.
func (a *attempt) outcome(trailer metadata.MD, err error) (fleet.Outcome, error) {
	switch code := status.Code(err); {
	case err == nil:
		return fleet.Done, nil
	case trailer[keyDeclined] != nil && code == codes.NotFound:
		return fleet.NotExecuted, fmt.Errorf("%.64q: %w", a.tenant, fleet.ErrNoTenant)
	case trailer[keyDeclined] != nil:
		return fleet.NotExecuted, err
	case a.responded.Load() || code != codes.Unavailable && code != codes.Canceled:
		return fleet.Done, err
	case a.sent.Load():
		return fleet.Unknown, err
	}
	if dial := a.conn.dialErr.Load(); dial != nil && *dial != nil {
		err = *dial
	}
	return fleet.NotExecuted, err
}

func (c *call) forwardUnary(to fleet.Hop, request, reply proto.Message) (fleet.Outcome, error) {
	return c.attempt(to, func(a *attempt) (fleet.Outcome, error) {
		var header, trailer metadata.MD
		err := a.conn.Invoke(a.hopCtx, c.method, request, reply, grpc.Header(&header), grpc.Trailer(&trailer))
		outcome, err := a.outcome(trailer, err)
		if outcome == fleet.Done { // these fail only if the client has gone, or has its header
			_ = grpc.SetHeader(c.ctx, relayed(header))
			_ = grpc.SetTrailer(c.ctx, relayed(trailer))
		}
		return outcome, err
	})
}

func (c *call) forwardStream(drained context.Context, finite bool, to fleet.Hop, client grpc.ServerStream, in *inbox) (fleet.Outcome, error) {
	return c.attempt(to, func(a *attempt) (fleet.Outcome, error) {
		due := time.Now().Add(local.FinishTime)
		defer context.AfterFunc(drained, func() { // an endless stream would block GracefulStop
			if finite {
				task.Sleep(a.hopCtx, time.Until(due))
			}
			a.cancel()
		})()
		owner, err := a.conn.NewStream(a.hopCtx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, c.method)
		if err != nil {
			return a.outcome(nil, err)
		}
		sending := make(chan error, 1)
		go func() { sending <- a.sendRequests(owner, in) }()
		trailer, err := a.relayResponses(owner, client)
		a.cancel()
		if failed := <-sending; failed != nil {
			return fleet.Done, failed
		}
		outcome, err := a.outcome(trailer, err)
		if outcome == fleet.Done {
			client.SetTrailer(relayed(trailer))
		} else if outcome == fleet.NotExecuted && !in.rewind() {
			err = &tenure.UnavailableError{Key: c.tenant, Reason: "the stream is too long to send again"}
		}
		return outcome, err
	})
}

// sendRequests copies the client's messages. It returns an error only if it cannot
// receive one; relayResponses reports every other failure.
func (a *attempt) sendRequests(owner grpc.ClientStream, in *inbox) error {
	for {
		m, err := in.next(a.hopCtx)
		switch {
		case a.hopCtx.Err() != nil:
			return nil
		case err == io.EOF:
			_ = owner.CloseSend() // always nil
			return nil
		case err != nil:
			a.cancel() // the owner must not take the stream for complete
			return err
		case owner.SendMsg(m) != nil:
			return nil
		}
	}
}

// relayResponses copies the owner's header and messages, and returns its trailer and status.
func (a *attempt) relayResponses(owner grpc.ClientStream, client grpc.ServerStream) (metadata.MD, error) {
	// Without a header, RecvMsg has the error.
	if header, _ := owner.Header(); header != nil && header[keyDeclined] == nil {
		// SendHeader refuses the whole header for one unusual value, which grpc.SetHeader accepts.
		_ = grpc.SetHeader(client.Context(), takeUnsendable(header))
		_ = client.SendHeader(relayed(header)) // an interceptor may have sent one
	}
	_, output := messageTypes(a.method)
	for {
		m := output.New().Interface()
		if err := owner.RecvMsg(m); err == io.EOF {
			return owner.Trailer(), nil
		} else if err != nil {
			return owner.Trailer(), err
		}
		if err := send(a.hopCtx, client, m); err != nil {
			return nil, err
		}
	}
}

// A tracker records how far attempts get.
type tracker struct{}

func (tracker) HandleRPC(ctx context.Context, event stats.RPCStats) {
	a, ok := ctx.Value(attemptKey{}).(*attempt)
	if !ok {
		return
	}
	switch event := event.(type) {
	case *stats.Begin:
		if event.IsTransparentRetryAttempt { // the server refused the previous stream unread
			a.sent.Store(false)
		}
	case *stats.OutHeader:
		a.sent.Store(true)
	case *stats.InTrailer:
		a.responded.Store(true)
	}
}

func (tracker) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (tracker) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (tracker) HandleConn(context.Context, stats.ConnStats)                       {}
