package wire

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/budget"
)

// flushTime is how long Serve goes on writing answers after its context ended.
const flushTime = 500 * time.Millisecond

// A Handler answers requests.
type Handler interface {
	// Handle is called for each request in the order in which they came, one
	// at a time. It must not block: it answers at once with req.Reply, or
	// leaves that to another goroutine. A request that is never answered
	// stays open until its caller gives up or the connection ends.
	Handle(req *Request)
}

// serving is the serving end of a connection.
type serving struct {
	link
	handler Handler
	refused int // bytes of memory that were refused since the last pause; the reader's own

	// Under the link's lock:
	requests map[uint64]*Request // open ones by stream
	waits    *budget.Account     // of the requests that may take long; see [Request.Linger]
	others   *budget.Account     // see [Request.Demote]
	bytes    int                 // payload of all of them
}

// Serve answers the calls of a connection whose hellos have been exchanged,
// until the connection ends or ctx does, and returns why. It takes the
// connection over and closes it. When ctx ends no more requests are taken, and
// answers that were given before are still written, for half a second at most. If
// reading the connection fails with a [*tenure.UnavailableError], that is the answer to
// all open requests. All have ended, and nothing runs any more, when it returns.
func Serve(ctx context.Context, conn net.Conn, config Config, handler Handler) error {
	s := &serving{handler: handler, requests: make(map[uint64]*Request)}
	s.memory = config.Memory.Open()
	defer s.memory.Close()
	s.waits = config.Memory.Open()
	defer s.waits.Close()
	s.others = config.Memory.Open()
	defer s.others.Close()
	s.open(conn, config)
	written := make(chan struct{})
	go func() {
		defer close(written)
		s.write()
	}()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()

	err := s.readFrames(MaxRequest, s.receive)
	var unserved *tenure.UnavailableError
	if errors.As(err, &unserved) {
		s.endRequests(unserved)
	}
	if ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", ErrClosed, context.Cause(ctx))
	}
	if ctx.Err() != nil || unserved != nil {
		_ = conn.SetWriteDeadline(time.Now().Add(flushTime))
		s.finish()
		<-written
	}
	s.end(err)
	<-written
	s.endRequests(nil)
	return s.reason()
}

func (s *serving) receive(f frame) error {
	switch f.kind {
	case kindRequest:
		return s.request(f)
	case kindCancel:
		s.cancel(f.stream)
	case kindPing:
		s.pong()
	case kindPong, kindVoid:
	default:
		return fmt.Errorf("%w: frame of kind %d at the serving end", ErrProtocol, f.kind)
	}
	return nil
}

// request hands a request to the handler.
func (s *serving) request(f frame) error {
	r := &Request{Op: f.op, Flags: f.flags, Payload: f.payload, serving: s, stream: f.stream, size: len(f.payload), payer: s.memory}
	s.mu.Lock()
	err := s.admitRequest(r)
	if err == nil {
		s.requests[r.stream] = r
		if len(s.requests) == 1 && s.config.Busy != nil {
			s.config.Busy(true)
		}
		s.bytes += r.size
	}
	s.mu.Unlock()
	if err != nil {
		return err
	}
	if f.refused == nil {
		f.refused = r.Spend(requestMemory + r.size)
	} else {
		s.refused += refusedPerPause // it was too large to keep
	}
	if f.refused != nil {
		r.Reply(AppendFailure(nil, &tenure.UnavailableError{Reason: f.refused.Error()}))
	} else {
		s.handler.Handle(r)
	}
	r.Payload = nil // the buffer behind it is about to be used again
	if s.refused >= refusedPerPause {
		s.refused = 0
		time.Sleep(refusedPause)
	}
	return nil
}

// A connection is not read for refusedPause after refusedPerPause bytes of its requests
// were refused, so that a flood cannot take the CPU from other clients. A pause after
// every refusal would queue a client's renewals for seconds behind its retrying waiters.
const (
	refusedPause    = 10 * time.Millisecond
	refusedPerPause = 256 * requestMemory
)

// requestMemory is what a request takes besides its payload.
const requestMemory = 1 << 10

// Spend has the request pay for memory that it takes until it is answered or has
// ended. An error says why it must be refused: nothing was taken then. It is
// called by Handle.
func (r *Request) Spend(bytes int) error {
	r.serving.mu.Lock()
	defer r.serving.mu.Unlock()
	if r.state != requestOpen {
		return nil
	}
	err := r.payer.Take(bytes)
	if err != nil {
		r.serving.refused += r.spent + bytes
		return err
	}
	r.spent += bytes
	return nil
}

// Linger has the request pay from what a client has for those that may take long,
// and not from what it has for the others: however many wait, a renewal finds
// memory. It is called by Handle. The error is as Spend's.
func (r *Request) Linger() error { return r.moveTo(r.serving.waits) }

// Demote is Linger for short requests that no lease depends on, such as reads. They
// have a third account, so that they use neither the renewals' memory nor the
// waiters'. It does nothing after Linger.
func (r *Request) Demote() error { return r.moveTo(r.serving.others) }

func (r *Request) moveTo(payer *budget.Account) error {
	r.serving.mu.Lock()
	defer r.serving.mu.Unlock()
	if r.state != requestOpen || r.payer != r.serving.memory {
		return nil
	}
	if err := payer.Take(r.spent); err != nil {
		r.serving.refused += r.spent
		return err
	}
	r.payer.Give(r.spent)
	r.payer = payer
	return nil
}

// Reserve gives the client so many bytes more for its requests that don't take
// long, for the owner whose leases it renews. See [budget.Account.Reserve].
func (r *Request) Reserve(owner string, bytes int) { r.serving.memory.Reserve(owner, bytes) }

// admitRequest says whether the caller may send one more. The lock is held.
func (s *serving) admitRequest(r *Request) error {
	switch {
	case s.err != nil:
		return s.err
	case s.requests[r.stream] != nil:
		return fmt.Errorf("%w: two requests on stream %d", ErrProtocol, r.stream)
	case len(s.requests) >= s.config.MaxInFlight:
		return fmt.Errorf("%w: %d requests", ErrOverload, len(s.requests))
	case s.bytes+r.size > s.config.MaxInFlightBytes:
		return fmt.Errorf("%w: requests of %d bytes", ErrOverload, s.bytes)
	}
	return nil
}

// cancel ends a request whose caller gave up. One that isn't there was
// answered meanwhile.
func (s *serving) cancel(stream uint64) {
	s.mu.Lock()
	var call func()
	if r := s.requests[stream]; r != nil {
		call = r.leave(requestEnded)
	}
	s.mu.Unlock()
	if call != nil {
		call()
	}
}

// endRequests ends all requests. The other end is told why, unless that is nil.
func (s *serving) endRequests(why error) {
	s.mu.Lock()
	calls := make([]func(), 0, len(s.requests))
	for stream, r := range s.requests {
		if why != nil {
			s.put(frame{kind: kindAnswer, stream: stream, payload: AppendFailure(nil, why)}) // smaller than what the request took
		}
		if call := r.leave(requestEnded); call != nil {
			calls = append(calls, call)
		}
	}
	s.mu.Unlock()
	for _, call := range calls {
		call()
	}
}

// A Request is a call at the end that serves it.
type Request struct {
	Op    byte
	Flags byte
	// Payload is good only until Handle returns.
	Payload []byte

	serving *serving
	stream  uint64
	size    int
	payer   *budget.Account
	spent   int // bytes of its memory; under the serving end's lock, as is the rest

	state  requestState
	onEnd  func()
	ctx    context.Context // nil until asked for
	cancel context.CancelFunc
}

type requestState byte

const (
	requestOpen     requestState = iota
	requestAnswered              // by Reply
	requestEnded                 // cancelled, or its connection has gone
)

// Reply answers the request. The first call counts; after the request has
// ended it does nothing. It doesn't block, can be called from any goroutine,
// and keeps no reference to the payload.
func (r *Request) Reply(payload []byte) {
	s := r.serving
	s.mu.Lock()
	if r.state != requestOpen {
		s.mu.Unlock()
		return
	}
	cancel := r.leave(requestAnswered)
	var wake bool
	owed, err := s.admitAnswer(len(payload))
	var lack *memoryError
	if errors.As(err, &lack) { // the other calls, of one who may hold leases, go on
		payload = AppendFailure(nil, &tenure.UnavailableError{MaybeApplied: true, Reason: "no memory for the response: " + lack.Error()})
		owed, err = s.admitAnswer(len(payload))
	}
	if err == nil {
		s.owed += owed
		wake = s.put(frame{kind: kindAnswer, stream: r.stream, payload: payload})
	}
	s.mu.Unlock()
	if cancel != nil {
		cancel()
	}
	if wake {
		s.wakeWriter()
	}
	if err != nil {
		s.end(err)
	}
}

// freeAnswers is how many bytes of answers may wait to be read by the other end
// without having been paid for. The answers to renewals are small, and must not
// depend on what others leave of the memory.
const freeAnswers = 32 << 10

// admitAnswer says whether an answer may be queued, and how much memory it took.
// The lock is held.
func (s *serving) admitAnswer(size int) (owed int, err error) {
	if size > MaxAnswer {
		return 0, fmt.Errorf("response of %d bytes, at most %d are allowed", size, MaxAnswer)
	}
	if len(s.queue)+size > s.config.MaxQueued {
		return 0, fmt.Errorf("%w: %d bytes of responses wait to be read by the other end", ErrOverload, len(s.queue))
	}
	if len(s.queue)+size <= freeAnswers {
		return 0, nil
	}
	if err := s.memory.Take(size); err != nil { // after what the request took was given back
		return 0, fmt.Errorf("%w: %d bytes of responses wait to be read by the other end: %w", ErrOverload, len(s.queue), &memoryError{err})
	}
	return size, nil
}

// A memoryError says that the others left no memory for an answer.
type memoryError struct{ error }

// OnEnd has f called once if the request ends before it was answered: its
// caller gave up, or the connection ended. It is called at once if that has
// happened already. Only the last f counts. It must not block.
func (r *Request) OnEnd(f func()) {
	r.serving.mu.Lock()
	ended := r.state == requestEnded
	if r.state == requestOpen {
		r.onEnd = f
	}
	r.serving.mu.Unlock()
	if ended {
		f()
	}
}

// Context returns a context that is cancelled when the request is answered or
// has ended.
func (r *Request) Context() context.Context {
	r.serving.mu.Lock()
	defer r.serving.mu.Unlock()
	if r.ctx == nil {
		r.ctx, r.cancel = context.WithCancel(context.Background())
	}
	if r.state != requestOpen {
		r.cancel()
	}
	return r.ctx
}

// leave takes the request out of the books, and returns what is to be called
// after unlocking, or nil. The lock is held.
func (r *Request) leave(state requestState) context.CancelFunc {
	delete(r.serving.requests, r.stream)
	if len(r.serving.requests) == 0 && r.serving.config.Busy != nil {
		r.serving.config.Busy(false)
	}
	r.serving.bytes -= r.size
	r.payer.Give(r.spent)
	r.state = state
	onEnd, cancel := r.onEnd, r.cancel
	r.onEnd = nil
	if state == requestAnswered || onEnd == nil {
		return cancel
	}
	return func() {
		if cancel != nil {
			cancel()
		}
		onEnd()
	}
}
