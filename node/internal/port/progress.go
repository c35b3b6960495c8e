package port

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// A sender cannot tell a slow request from a lost one, because its kernel or a proxy accepts the
// data either way. The receiver therefore counts what arrives, and the leader asks it.

const (
	// perTimeout is how many bytes of a request add one timeout to its deadline.
	perTimeout = 64 << 10
	// chunkSize limits each write, except on plain TCP. TLS delivers only whole records, so a larger one would hide
	// the progress on a slow link.
	chunkSize = 4 << 10
)

// A stream is a connection for Raft's requests, one after the other. Each gets
// more time for what it has to carry: Raft gives a vote and 32 entries of many
// renewals the same, and over a slow link a follower would never catch up.
type stream struct {
	*conn
	streams *streams
	server  raft.ServerID
	timeout time.Duration

	mu       sync.Mutex
	deadline time.Time
}

// SetDeadline is net.Conn's. It begins a request, and t must not be zero.
func (s *stream) SetDeadline(t time.Time) error {
	t = t.Add(s.streams.extraTime(s.server))
	s.timeout = time.Until(t)
	return s.moveDeadline(func(time.Time) time.Time { return t })
}

func (s *stream) moveDeadline(move func(deadline time.Time) time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.deadline = move(s.deadline)
	return s.conn.SetDeadline(s.deadline)
}

func (s *stream) Write(p []byte) (written int, err error) {
	if len(p) > chunkSize {
		s.streams.carrying.Store(s.server, s)
	}
	allowance := s.timeout * time.Duration(len(p)) / perTimeout
	err = s.moveDeadline(func(deadline time.Time) time.Time { return deadline.Add(allowance) })
	size := chunkSize
	if _, plain := s.Conn.(*net.TCPConn); plain {
		size = len(p)
	}
	for err == nil && written < len(p) {
		var n int
		n, err = s.conn.Write(p[written:min(written+size, len(p))])
		written += n
	}
	return written, err
}

// Read implements [net.Conn]. A response or an error ends the request.
func (s *stream) Read(p []byte) (int, error) {
	defer s.streams.carrying.CompareAndDelete(s.server, s)
	return s.conn.Read(p)
}

// Extend leaves the large request to a server at least the given time from now.
func (t *Transport) Extend(server raft.ServerID, d time.Duration) {
	s, ok := t.streams.carrying.Load(server)
	if !ok {
		return
	}
	// An error means that the request has already failed.
	_ = s.(*stream).moveDeadline(func(deadline time.Time) time.Time {
		return time.Now().Add(max(d, time.Until(deadline)))
	})
}

// Abort ends the large request to a server, and reports whether it did so. Raft then repeats the
// request on another connection. Abort spares a server that responds to no heartbeat, because that
// server is waiting for a snapshot's data, and has its own limit for that.
func (t *Transport) Abort(server raft.ServerID) bool {
	if b := t.unansweredBeat(server); b != nil && time.Since(b.since) >= t.config.TimeoutFor(server) {
		return false
	}
	s, ok := t.streams.carrying.LoadAndDelete(server)
	if ok {
		_ = s.(*stream).Close()
	}
	return ok
}

// Receiving returns how many bytes have arrived of the requests whose rest this node is waiting for.
func (t *Transport) Receiving() int64 { return t.streams.receiving.Load() }

// An acceptedStream carries a peer's requests. Raft responds to each before it reads the next.
type acceptedStream struct {
	*conn
	receiving *atomic.Int64 // shared by all accepted streams
	request   atomic.Int64  // bytes that were read since the last response
}

func (s *acceptedStream) Read(p []byte) (int, error) {
	arrived := s.request.Load()
	s.receiving.Add(arrived)
	defer s.receiving.Add(-arrived)
	n, err := s.conn.Read(p)
	s.request.Add(int64(n))
	return n, err
}

func (s *acceptedStream) Write(p []byte) (int, error) {
	s.request.Store(0)
	return s.conn.Write(p)
}
