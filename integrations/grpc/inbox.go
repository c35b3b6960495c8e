package tenuregrpc

import (
	"context"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Limits on the messages that are kept for another attempt. A replica that
// declines a stream reads at most one message, and gRPC's flow control lets at most
// 16 MiB follow it.
const (
	keepBytes       = 32 << 20
	keepTime        = 30 * time.Second
	messageOverhead = 64
)

// An inbox receives a client's messages. Unlike the stream, it can stop waiting, and
// start again from the first message. One goroutine at a time may use it.
type inbox struct {
	stream  grpc.ServerStream
	kind    protoreflect.MessageType
	pending chan received // of a RecvMsg that is running, or nil
	err     error         // that ended the stream

	unread  []proto.Message
	read    []proto.Message // while keeping
	keeping bool
	size    int
	began   time.Time
}

type received struct {
	message proto.Message
	err     error
}

func newInbox(stream grpc.ServerStream, kind protoreflect.MessageType) *inbox {
	return &inbox{stream: stream, kind: kind, keeping: true}
}

// fill waits until there is an unread message.
func (in *inbox) fill(ctx context.Context) error {
	if len(in.unread) > 0 {
		return nil
	}
	if in.err != nil {
		return in.err
	}
	if in.pending == nil {
		in.pending = make(chan received, 1)
		go func(result chan<- received, m proto.Message) { // returns at the latest when the RPC ends
			result <- received{m, in.stream.RecvMsg(m)}
		}(in.pending, in.kind.New().Interface())
	}
	select {
	case got := <-in.pending:
		in.pending, in.err = nil, got.err
		if got.err == nil {
			in.unread = append(in.unread, got.message)
		}
		return got.err
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}

// peek returns the first message and leaves it unread.
func (in *inbox) peek() (proto.Message, error) {
	if err := in.fill(in.stream.Context()); err == io.EOF {
		return nil, status.Error(codes.InvalidArgument, "cannot find the tenant: the stream has no message")
	} else if err != nil {
		return nil, err
	}
	return in.unread[0], nil
}

func (in *inbox) next(ctx context.Context) (proto.Message, error) {
	if err := in.fill(ctx); err != nil {
		return nil, err
	}
	m := in.unread[0]
	in.unread[0], in.unread = nil, in.unread[1:]
	if in.keeping {
		in.keep(m)
	}
	return m, nil
}

func (in *inbox) keep(m proto.Message) {
	if len(in.read) == 0 {
		in.began, in.size = time.Now(), 0
	}
	if in.size > keepBytes || time.Since(in.began) > keepTime {
		in.stopKeeping()
		return
	}
	in.read = append(in.read, m)
	in.size += proto.Size(m) + messageOverhead
}

func (in *inbox) stopKeeping() { in.keeping, in.read = false, nil }

// rewind returns to the first message, and reports whether that was possible.
func (in *inbox) rewind() bool {
	in.unread, in.read = append(in.read, in.unread...), nil
	return in.keeping
}
