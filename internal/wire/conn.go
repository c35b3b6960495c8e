package wire

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/budget"
)

// Bounds of the protocol. Both ends keep them.
const (
	MaxRequest = 8<<20 + 64<<10 // bytes of a request's payload
	MaxAnswer  = 64 << 20       // bytes of an answer's payload
)

// A Config sets a connection's limits. The zero value is ready to use. Both
// ends must be given the same limits, or a caller that keeps its own may still
// be cut off.
type Config struct {
	// PingInterval is how long a connection may be silent before this end
	// asks for a sign of life; 0 is one second.
	PingInterval time.Duration
	// PingTimeout is how long it may be silent before it counts as broken,
	// give or take a PingInterval; 0 is five seconds. It is counted in pings,
	// so that a process which was itself stopped blames nobody for that time.
	PingTimeout time.Duration
	// StallTimeout is the silence after which the calling end fails its calls but
	// keeps the connection; see [Conn.Stalled]. 0 is never.
	StallTimeout time.Duration
	// MaxInFlight is the most calls without an answer; 0 is 65536. The caller
	// keeps it, the serving end cuts off who doesn't.
	MaxInFlight int
	// MaxInFlightBytes is the most that their payloads may have together;
	// 0 is 64 MiB.
	MaxInFlightBytes int
	// MaxQueued is how many bytes may wait for the other end to read them;
	// 0 is 128 MiB. A caller is refused above it, and a peer that lets its
	// answers grow beyond it is cut off.
	MaxQueued int
	// Memory bounds what the requests and answers of all connections take that
	// are served with it: a request is refused above it. Nil is no bound. It has
	// no meaning at the calling end.
	Memory *budget.Budget
	// Busy is told, at the serving end, when there is a request to answer and
	// when there is none any more. It must not block. Nil is nobody.
	Busy func(busy bool)
}

func (c Config) withDefaults() Config {
	c.PingInterval = cmp.Or(c.PingInterval, time.Second)
	c.PingTimeout = cmp.Or(c.PingTimeout, 5*time.Second)
	c.MaxInFlight = cmp.Or(c.MaxInFlight, 1<<16)
	c.MaxInFlightBytes = cmp.Or(c.MaxInFlightBytes, 64<<20)
	c.MaxQueued = cmp.Or(c.MaxQueued, 2*MaxAnswer)
	return c
}

// A Conn is the calling end of a connection. Many calls can be under way at
// once; their requests share writes. It is safe for concurrent use.
type Conn struct {
	link
	running sync.WaitGroup
	spare   sync.Pool // of *call; one a Conn, since channels must not leave a synctest bubble

	// Under the link's lock:
	calls  map[uint64]*call // by stream
	stream uint64           // of the newest call
	bytes  int              // payload of all calls

	resumed  atomic.Pointer[chan struct{}] // nil unless stalled
	silences silences
}

// A call is a request that waits for its answer. It is in the Conn's map until
// its outcome has been sent.
type call struct {
	outcome chan outcome // has room for the only one
	at      uint64       // where in all that was ever queued its frame begins
	size    int          // of the payload
}

type outcome struct {
	payload []byte
	err     error
}

// NewConn starts the calling end of a connection whose hellos have been
// exchanged. It takes the connection over. The caller must call Close.
func NewConn(conn net.Conn, config Config) *Conn {
	c := &Conn{calls: make(map[uint64]*call)}
	c.spare.New = func() any { return &call{outcome: make(chan outcome, 1)} }
	if config.StallTimeout > 0 {
		c.onSilence = c.checkSilence
	}
	c.open(conn, config)
	c.running.Go(c.write)
	c.running.Go(c.read)
	return c
}

// Call sends a request and blocks until its answer is there, ctx ends, or the
// connection does. The payload can be used again when it returns. An error is
// a [*NotSent] or a [*Broken]; a refusal by the other end is an answer.
// When ctx ends the other end is told that nobody waits any more.
func (c *Conn) Call(ctx context.Context, op, flags byte, payload []byte) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, &NotSent{Err: err}
	}
	call, stream, err := c.start(op, flags, payload)
	if err != nil {
		return nil, &NotSent{Err: err}
	}
	select {
	case out := <-call.outcome:
		c.spare.Put(call)
		return out.payload, out.err
	case <-ctx.Done():
		out := c.abandon(call, stream, ctx.Err())
		c.spare.Put(call)
		return out.payload, out.err
	}
}

// start queues a request.
func (c *Conn) start(op, flags byte, payload []byte) (*call, uint64, error) {
	if len(payload) > MaxRequest {
		return nil, 0, fmt.Errorf("%w: request of %d bytes, at most %d are allowed", ErrOverload, len(payload), MaxRequest)
	}
	c.mu.Lock()
	if err := c.admit(len(payload)); err != nil {
		c.mu.Unlock()
		return nil, 0, err
	}
	c.stream++
	stream := c.stream
	one := c.spare.Get().(*call)
	one.at, one.size = c.taken+uint64(len(c.queue)), len(payload)
	c.calls[stream] = one
	c.bytes += len(payload)
	wake := c.put(frame{kind: kindRequest, stream: stream, op: op, flags: flags, payload: payload})
	c.mu.Unlock()
	if wake {
		c.wakeWriter()
	}
	return one, stream, nil
}

// admit says whether one more request may be queued. The lock is held.
func (c *Conn) admit(size int) error {
	switch {
	case c.err != nil:
		return c.err
	case c.Stalled() != nil:
		return ErrSilent
	case len(c.calls) >= c.config.MaxInFlight:
		return fmt.Errorf("%w: %d calls", ErrOverload, len(c.calls))
	case c.bytes+size > c.config.MaxInFlightBytes:
		return fmt.Errorf("%w: calls of %d bytes", ErrOverload, c.bytes)
	case len(c.queue)+size > c.config.MaxQueued:
		return fmt.Errorf("%w: %d bytes wait to be read by the other end", ErrOverload, len(c.queue))
	}
	return nil
}

// abandon ends a call whose caller no longer waits, unless its outcome is
// already there.
func (c *Conn) abandon(call *call, stream uint64, cause error) outcome {
	c.mu.Lock()
	if c.calls[stream] != call {
		c.mu.Unlock()
		return <-call.outcome // sent before the call left the map
	}
	if !c.withdraw(stream, call) {
		c.mu.Unlock()
		return outcome{err: &NotSent{Err: cause}}
	}
	c.mu.Unlock()
	c.send(frame{kind: kindCancel, stream: stream})
	return outcome{err: &Broken{Err: cause}}
}

// withdraw forgets a call and voids its request, unless that may have been sent. The
// lock is held.
func (c *Conn) withdraw(stream uint64, call *call) (sent bool) {
	c.forget(stream, call)
	if call.at < c.taken {
		return true
	}
	c.queue[call.at-c.taken+kindAt] = byte(kindVoid)
	return false
}

// forget takes a call out of the books. The lock is held.
func (c *Conn) forget(stream uint64, call *call) {
	delete(c.calls, stream)
	c.bytes -= call.size
}

// read runs the reader until the connection ends, and then answers all calls.
func (c *Conn) read() {
	c.end(c.readFrames(MaxAnswer, c.receive))
	c.failCalls()
	c.resume()
}

func (c *Conn) receive(f frame) error {
	c.resume()
	switch f.kind {
	case kindAnswer:
		c.answer(f)
	case kindPing:
		c.pong()
	case kindPong:
	default:
		return fmt.Errorf("%w: frame of kind %d at the calling end", ErrProtocol, f.kind)
	}
	return nil
}

// answer hands an answer to its call. One without a call is late: its caller
// has gone.
func (c *Conn) answer(f frame) {
	payload := append([]byte(nil), f.payload...)
	c.mu.Lock()
	defer c.mu.Unlock()
	if call := c.calls[f.stream]; call != nil {
		c.forget(f.stream, call)
		call.outcome <- outcome{payload: payload}
	}
}

// failCalls ends all calls after the link has ended. What the writer has not
// taken has surely not left.
func (c *Conn) failCalls() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for stream, call := range c.calls {
		c.forget(stream, call)
		if call.at >= c.taken {
			call.outcome <- outcome{err: &NotSent{Err: c.err}}
		} else {
			call.outcome <- outcome{err: &Broken{Err: c.err}}
		}
	}
}

// Activity returns how many calls were ever started, and how many are in flight.
func (c *Conn) Activity() (started uint64, inFlight int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stream, len(c.calls)
}

// Done is closed when the connection has ended.
func (c *Conn) Done() <-chan struct{} { return c.ended }

// Err returns why the connection ended, or nil while it stands.
func (c *Conn) Err() error { return c.reason() }

// Close ends the connection and all calls, and waits until nothing of it runs.
// It is safe to call again.
func (c *Conn) Close() error {
	c.end(ErrClosed)
	c.running.Wait()
	return nil
}

// Errors that end a connection, found with errors.Is in what a call returns.
var (
	// ErrClosed: this end closed the connection.
	ErrClosed = errors.New("connection closed")
	// ErrSilent: nothing came from the other end for the ping timeout.
	ErrSilent = errors.New("the peer does not respond to pings")
	// ErrProtocol: the other end sent what the protocol doesn't allow.
	ErrProtocol = errors.New("protocol violated")
	// ErrOverload: more is in flight, or waits to be read, than the limits
	// allow.
	ErrOverload = errors.New("too much in flight")
)

// ErrMalformed: a message that no encoder of this protocol made. Of an answer
// it says nothing about the outcome.
var ErrMalformed = errors.New("malformed message")

// NotSent says that a call's request surely did not reach the other end.
// Nothing was done, and nothing will be.
type NotSent struct {
	Err error // why
}

// Error says why.
func (e *NotSent) Error() string { return fmt.Sprintf("request not sent: %v", e.Err) }

// Unwrap returns the cause.
func (e *NotSent) Unwrap() error { return e.Err }

// Broken says that a call ended without an answer when its request may have
// left: the other end may have acted on it, or may still.
type Broken struct {
	Err error // why
}

// Error says why.
func (e *Broken) Error() string { return fmt.Sprintf("no response, outcome unknown: %v", e.Err) }

// Unwrap returns the cause.
func (e *Broken) Unwrap() error { return e.Err }
