package node_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"

	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

// A messageKind is the type of a request between two nodes.
type messageKind string

const (
	helloMessage     messageKind = "hello"
	callMessage      messageKind = "call" // any frame outside Raft, such as a probe or a forwarded acquire
	heartbeatMessage messageKind = "heartbeat"
	commitMessage    messageKind = "commit index"
	entriesMessage   messageKind = "entries"
	snapshotMessage  messageKind = "snapshot"
)

// raftMessages has the kinds of Raft's requests, by their first byte.
var raftMessages = []messageKind{entriesMessage, "vote", snapshotMessage, "transfer", "pre-vote"}

// A stage is a point in the exchange of one request and its response.
type stage string

const (
	beforeRequest  stage = "before the request"
	withinRequest  stage = "within the request" // only large requests reach this stage
	beforeResponse stage = "before the response"
)

// A passage describes a message that is about to pass a connection.
type passage struct {
	from, to string // the request's sender and receiver
	kind     messageKind
	stage    stage
}

// A fate is what happens to a message.
type fate int

const (
	delivered fate = iota
	dropped        // with all later messages of its connection, although the sender learns of a reset
	vanished       // likewise, and the sender does not even learn that the receiver has closed the connection
)

// A tappedNetwork asks tap for the fate of each passage on the connections that a host dials.
type tappedNetwork struct {
	node.Network
	host string
	tap  func(passage) fate
}

func (n tappedNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	to, _, _ := net.SplitHostPort(addr)
	silence, _ := net.Pipe()
	return &tappedConn{Conn: conn, silence: silence, tap: n.tap, last: passage{from: n.host, to: to}}, nil
}

type tappedConn struct {
	net.Conn
	silence net.Conn // its reads end only with the deadline or with Close
	tap     func(passage) fate

	mu   sync.Mutex
	raft bool
	last passage
	fate fate
}

func (c *tappedConn) SetDeadline(t time.Time) error {
	return errors.Join(c.Conn.SetDeadline(t), c.silence.SetDeadline(t))
}

func (c *tappedConn) SetReadDeadline(t time.Time) error {
	return errors.Join(c.Conn.SetReadDeadline(t), c.silence.SetReadDeadline(t))
}

func (c *tappedConn) Close() error {
	return errors.Join(c.Conn.Close(), c.silence.Close())
}

func (c *tappedConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	if c.last.stage == "" || c.last.stage == beforeResponse {
		c.last.kind = c.classify(p)
		c.reach(beforeRequest)
	} else if c.raft {
		c.reach(withinRequest)
	}
	lost := c.fate != delivered
	c.mu.Unlock()
	if lost {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c *tappedConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		c.mu.Lock()
		if err == nil {
			c.reach(beforeResponse)
		}
		now := c.fate
		c.mu.Unlock()
		switch {
		case now == vanished:
			return c.silence.Read(p)
		case now == delivered || err != nil:
			return n, err
		}
	}
}

// reach reports a stage of the current request once. The caller holds the lock.
func (c *tappedConn) reach(s stage) {
	if c.fate != delivered || c.last.stage == s {
		return
	}
	c.last.stage = s
	c.fate = c.tap(c.last)
}

// classify returns the kind of the request that begins with p.
func (c *tappedConn) classify(p []byte) messageKind {
	if bytes.HasPrefix(p, []byte(wire.Magic)) {
		c.raft = bytes.Contains(p, []byte(`"Purpose":1`))
		return helloMessage
	}
	if !c.raft {
		return callMessage
	}
	kind := raftMessages[p[0]]
	var req raft.AppendEntriesRequest
	switch {
	case kind != entriesMessage:
		return kind
	case codec.NewDecoderBytes(p[1:], &codec.MsgpackHandle{}).Decode(&req) != nil, len(req.Entries) > 0:
		return entriesMessage // A large request takes several writes, so its first part does not decode.
	case req.PrevLogEntry == 0:
		return heartbeatMessage
	}
	return commitMessage
}
