package node_test

import (
	"bytes"
	"context"
	"net"
	"sync"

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

// A tappedNetwork reports each passage on the connections that a host dials. If tap returns true,
// the connection loses that message and all later ones, as TCP does after a lost segment.
type tappedNetwork struct {
	node.Network
	host string
	tap  func(passage) (lose bool)
}

func (n tappedNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	to, _, _ := net.SplitHostPort(addr)
	return &tappedConn{Conn: conn, tap: n.tap, last: passage{from: n.host, to: to}}, nil
}

type tappedConn struct {
	net.Conn
	tap func(passage) bool

	mu   sync.Mutex
	raft bool
	last passage
	lost bool
}

func (c *tappedConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	if c.last.stage == "" || c.last.stage == beforeResponse {
		c.last.kind = c.classify(p)
		c.reach(beforeRequest)
	} else if c.raft {
		c.reach(withinRequest)
	}
	lost := c.lost
	c.mu.Unlock()
	if lost {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c *tappedConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if err != nil {
			return n, err
		}
		c.mu.Lock()
		c.reach(beforeResponse)
		lost := c.lost
		c.mu.Unlock()
		if !lost {
			return n, nil
		}
	}
}

// reach reports a stage of the current request once. The caller holds the lock.
func (c *tappedConn) reach(s stage) {
	if c.lost || c.last.stage == s {
		return
	}
	c.last.stage = s
	c.lost = c.tap(c.last)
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
