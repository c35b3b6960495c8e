package tenuregrpc

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"example.com/tenure/internal/fleet/local"
)

// sendGrace is how long a send may block after its context is cancelled.
const sendGrace = 250 * time.Millisecond

// longLived is when a streaming call that has sent nothing stops counting as an ordinary
// request, which would delay a move and be reported as hung.
const longLived = 5 * time.Second

// A gatedStream sends only what is synced, and only while the lease is held. A client that
// stalls cannot block the handler once its context is cancelled.
type gatedStream struct {
	grpc.ServerStream
	ctx        context.Context
	gate       local.Gate
	markStream func()
	streams    bool // the response has any number of messages
	in         *inbox
	dropped    atomic.Pointer[error] // why a message was not sent
}

func (s *gatedStream) Context() context.Context { return s.ctx }

func (s *gatedStream) SendHeader(md metadata.MD) error {
	if err := s.gate.AssertHeld(); err != nil {
		return err
	}
	return s.ServerStream.SendHeader(md)
}

// SendMsg fails permanently after one failure: the lease may resume, but the stream
// must not continue with a message missing.
func (s *gatedStream) SendMsg(v any) error {
	if dropped := s.dropped.Load(); dropped != nil {
		return *dropped
	}
	if s.streams {
		s.markStream()
	}
	err := s.gate.AssertHeld()
	if err == nil {
		err = send(s.ctx, s.ServerStream, v)
	}
	if err != nil {
		s.dropped.Store(&err)
	}
	return err
}

func (s *gatedStream) RecvMsg(v any) error {
	if err := s.ctx.Err(); err != nil {
		return status.FromContextError(err).Err()
	}
	to, err := asMessage(v)
	if err != nil {
		return err
	}
	from, err := s.in.next(s.ctx)
	if err != nil {
		return err
	}
	return copyMessage(to, from)
}

// result keeps an interrupted stream from ending with status OK, or with a status
// that blames the client.
func (s *gatedStream) result(handled error) error {
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	if dropped := s.dropped.Load(); dropped != nil {
		return *dropped
	}
	return handled
}

// send is SendMsg with a context. After an error the caller must end the RPC, which
// also ends a SendMsg that is still blocked.
func send(ctx context.Context, stream grpc.ServerStream, message any) error {
	sent := make(chan error, 1)
	go func() { sent <- stream.SendMsg(message) }()
	select {
	case err := <-sent:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-sent:
		return err
	case <-time.After(sendGrace):
		return status.Error(codes.Unavailable, "the stream was cancelled while the client was not reading")
	}
}
