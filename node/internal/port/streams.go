package port

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/wire"
)

// streams is the raft.StreamLayer of a port: what it accepts and dials has
// exchanged hellos, and is of this cluster.
type streams struct {
	*handover
	port   *Port
	config TransportConfig
	ctx    context.Context // ends with the streams
	end    context.CancelFunc

	dialled  sync.Map                      // has each raft.ServerID that Raft has dialled
	draining atomic.Pointer[raft.ServerID] // must not be dialled now; see Transport.drop

	carrying  sync.Map     // by raft.ServerID, the *stream of a request above chunkSize that awaits its response
	receiving atomic.Int64 // see Transport.Receiving
}

func newStreams(p *Port, config TransportConfig) *streams {
	s := &streams{handover: newHandover(p.advertise), port: p, config: config}
	s.ctx, s.end = context.WithCancel(context.Background())
	return s
}

func (s *streams) awaitCleared() error {
	if s.config.Cleared == nil {
		return nil
	}
	select {
	case <-s.config.Cleared:
		return nil
	case <-s.ctx.Done():
		return net.ErrClosed
	}
}

// admit returns why c must not carry Raft traffic with a peer.
func (s *streams) admit(c *conn, peer wire.Hello) error {
	if err := s.awaitCleared(); err != nil || s.config.CheckPeer == nil {
		return err
	}
	c.peer.Store(&peer) // before the check, so that a concurrent Disconnect sees it
	return s.config.CheckPeer(peer)
}

// Disconnect closes the Raft streams from and to the selected peers.
func (p *Port) Disconnect(selected func(peer wire.Hello) bool) {
	p.conns.closeThose(func(c *conn) bool {
		peer := c.peer.Load()
		return peer != nil && selected(*peer)
	})
}

// give hands an accepted stream to Raft's transport.
func (s *streams) give(c *conn, peer wire.Hello) {
	s.port.conns.markStream(c, s, peer.Addr, "")
	s.handover.give(&acceptedStream{conn: c, receiving: &s.receiving}, s.port.config.GreetingTime)
	if s.ctx.Err() != nil {
		_ = c.Close() // it may have been marked after Close looked
	}
}

// A dialError says that a node could not be reached, or was the wrong one.
type dialError struct{ error }

// Unwrap returns the cause.
func (e *dialError) Unwrap() error { return e.error }

// Dial is raft.StreamLayer's, with the id of a server in the place of an address.
// It connects to the first of the server's addresses at which that server
// answers. Each has an equal part of the time: at an old one there may be nobody
// who could refuse.
func (s *streams) Dial(server raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id := raft.ServerID(server)
	if draining := s.draining.Load(); draining != nil && *draining == id {
		return nil, &dialError{errDraining}
	}
	defer s.dialled.Store(id, true) // afterwards, so that a concurrent drop cannot miss the connection
	return s.connect(id, timeout+s.extraTime(id))
}

// extraTime returns what must be added to Raft's fixed timeout for a server.
func (s *streams) extraTime(server raft.ServerID) time.Duration {
	return s.config.TimeoutFor(server) - s.config.Timeout
}

func (s *streams) connect(server raft.ServerID, timeout time.Duration) (net.Conn, error) {
	if err := s.awaitCleared(); err != nil {
		return nil, &dialError{err}
	}
	id, incarnation, addrs := s.config.Find(server)
	err := fmt.Errorf("no address of %s is known", server)
	for _, addr := range addrs {
		ctx, cancel := context.WithTimeout(s.ctx, timeout/time.Duration(len(addrs)))
		c, failed := s.dial(ctx, server, addr, id, incarnation)
		cancel()
		if failed == nil {
			return &stream{conn: c, streams: s, server: server}, nil
		}
		err = failed
	}
	return nil, &dialError{err}
}

// dial connects to an address and makes sure that it is the node that is meant.
func (s *streams) dial(ctx context.Context, server raft.ServerID, addr, id, incarnation string) (*conn, error) {
	nc, err := s.port.config.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	c := s.port.conns.add(nc)
	if c == nil {
		return nil, net.ErrClosed
	}
	s.port.conns.markStream(c, s, "", server)
	hello := s.port.self(wire.PurposeRaft)
	hello.ExpectID, hello.ExpectIncarnation = id, incarnation
	peer, err := wire.Greet(ctx, c, hello)
	if err == nil {
		err = s.admit(c, peer)
	}
	if err != nil {
		_ = c.Close()
		var refused *wire.Refused
		if errors.As(err, &refused) && refused.Code == wire.CodeOtherCluster && s.config.OtherCluster != nil {
			s.config.OtherCluster(refused.Peer)
		}
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	return c, nil
}

// Close is net.Listener's. It closes all streams, which Raft's transport
// doesn't do.
func (s *streams) Close() error {
	s.end()
	_ = s.handover.Close()
	s.port.conns.closeThose(func(c *conn) bool { return c.stream == s })
	return nil
}

// closeFrom closes the streams that were accepted from the peer at an address.
func (s *streams) closeFrom(addr string) {
	s.port.conns.closeThose(func(c *conn) bool { return c.stream == s && c.from == addr })
}

// ended notes that a stream which was accepted from the peer at an address has
// ended.
func (s *streams) ended(addr string) {
	if s.config.Left != nil && s.ctx.Err() == nil && !s.anyFrom(addr) {
		s.config.Left(addr)
	}
}

// anyFrom says whether a stream was accepted from the peer at an address.
func (s *streams) anyFrom(addr string) bool {
	return addr != "" && s.port.conns.any(func(c *conn) bool { return c.stream == s && c.from == addr })
}
