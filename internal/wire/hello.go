package wire

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"
	"unicode"

	"example.com/tenure/internal/moves"
)

// The versions of this protocol that this program speaks. Two ends speak the
// lower of their newest ones.
const (
	Version    = 1
	MinVersion = 1
)

// Magic is how every hello begins. Its first byte tells the protocol from
// HTTP, which begins with a capital letter, and from TLS, which begins with
// 0x16.
const Magic = "\x01tnr"

const (
	maxHello    = 8 << 10 // bytes of a hello after its length
	maxReason   = 1 << 10 // bytes of the message in it
	helloLength = len(Magic) + 2
)

// A Purpose says what a connection is for.
type Purpose byte

// The purposes.
const (
	PurposeRaft Purpose = 1 // the stream of Raft's transport follows
	PurposeAPI  Purpose = 2 // frames follow
)

// String returns the purpose's name.
func (p Purpose) String() string {
	switch p {
	case PurposeRaft:
		return "raft"
	case PurposeAPI:
		return "api"
	}
	return fmt.Sprintf("purpose %d", byte(p))
}

// A Hello says who an end of a connection is. Both ends send one before
// anything else.
type Hello struct {
	Purpose   Purpose
	ClusterID string `json:",omitzero"` // "" for a client that knows none yet, and for a node without a cluster
	// Predecessors are the clusters whose backups this one was restored from, the
	// newest first.
	Predecessors []string `json:",omitempty"`
	NodeID       string   `json:",omitzero"` // "" for a client
	Incarnation  string   `json:",omitzero"` // "" for a client
	Addr         string   `json:",omitzero"` // the advertised address, "" for a client
	// HasRun says, of a node of a restored cluster, that this may have granted something.
	HasRun bool `json:",omitzero"`
	// Moves is the history of a node's data directory.
	Moves moves.History `json:",omitempty"`
	// Referral is set in a cluster with voter seats.
	Referral *Referral `json:",omitempty"`
	// FormatVersion is the newest version of a log entry that this end knows.
	FormatVersion uint64
	// ProtocolVersion is the newest that this end speaks. Encoding sets it.
	ProtocolVersion uint64

	// ExpectID and ExpectIncarnation name whom a dialler means to reach, "" for
	// anyone. They have no meaning in an answer.
	ExpectID          string `json:",omitzero"`
	ExpectIncarnation string `json:",omitzero"`
}

// A greeting is a hello as it goes on the wire: the magic, its length in two
// bytes, and this in JSON.
type greeting struct {
	Hello
	Code    Code   `json:",omitzero"` // why the hello that this one answers is refused
	Message string `json:",omitzero"`
}

// appendHello appends a hello as it goes on the wire, with a verdict if it
// answers one.
func appendHello(dst []byte, h Hello, refused *Refused) []byte {
	g := greeting{Hello: h}
	g.ProtocolVersion = Version
	if refused != nil {
		g.Code, g.Message = refused.Code, strings.ToValidUTF8(refused.Message[:min(len(refused.Message), maxReason)], "")
	}
	dst = append(dst, Magic...)
	dst = append(dst, 0, 0)
	start := len(dst)
	dst = appendJSON(dst, g)
	binary.BigEndian.PutUint16(dst[start-2:], uint16(len(dst)-start))
	return dst
}

// readHello reads a hello, and not a byte more.
func readHello(from io.Reader) (Hello, *Refused, error) {
	head := make([]byte, helloLength)
	if _, err := io.ReadFull(from, head); err != nil {
		return Hello{}, nil, err
	}
	if string(head[:len(Magic)]) != Magic {
		return Hello{}, nil, fmt.Errorf("%w: no hello, but %q", ErrProtocol, head)
	}
	size := binary.BigEndian.Uint16(head[len(Magic):])
	if size > maxHello {
		return Hello{}, nil, fmt.Errorf("%w: hello of %d bytes, at most %d are allowed", ErrProtocol, size, maxHello)
	}
	body := make([]byte, size)
	if _, err := io.ReadFull(from, body); err != nil {
		return Hello{}, nil, err
	}
	if err := checkLegacyHello(body); err != nil {
		return Hello{}, nil, err
	}
	var g greeting
	if err := DecodeMessage(body, &g); err != nil {
		return Hello{}, nil, fmt.Errorf("%w: hello: %w", ErrProtocol, err)
	}
	if g.Code == CodeOK {
		return g.Hello, nil, nil
	}
	return g.Hello, &Refused{Code: g.Code, Message: g.Message, Peer: g.Hello, ByPeer: true}, nil
}

// Greet exchanges hellos on a connection that this end dialled, and returns
// the other end's. It blocks until that is done or ctx ends. The error is a
// [*Refused] if either end refuses the other. The caller closes the connection
// after an error.
func Greet(ctx context.Context, conn net.Conn, self Hello) (Hello, error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	peer, err := greet(conn, self)
	if !stop() && err == nil { // the deadline of the past may come any moment
		err = context.Cause(ctx)
	}
	if err == nil {
		err = conn.SetDeadline(time.Time{})
	}
	if ctx.Err() != nil && err != nil {
		err = fmt.Errorf("%w: %w", context.Cause(ctx), err)
	}
	return peer, err
}

func greet(conn net.Conn, self Hello) (Hello, error) {
	if _, err := conn.Write(appendHello(nil, self, nil)); err != nil {
		return Hello{}, fmt.Errorf("hello: %w", err)
	}
	peer, refused, err := readHello(conn)
	switch {
	case errors.Is(err, io.EOF):
		return Hello{}, fmt.Errorf("connection closed during the hello (if the peer runs release 68f3dd0, which is 0.1.0a, upgrade it): %w", err)
	case err != nil:
		return Hello{}, fmt.Errorf("response to the hello: %w", err)
	case refused != nil:
		return peer, refused
	}
	if refused := CheckAnswer(self, peer); refused != nil {
		return peer, refused
	}
	return peer, nil
}

// ReadHello reads the hello of an end that dialled, and not a byte more. The
// caller sets a deadline on the connection behind from, and answers with
// [Answer].
func ReadHello(from io.Reader) (Hello, error) {
	h, refused, err := readHello(from)
	if err == nil && refused != nil {
		return Hello{}, fmt.Errorf("%w: a hello with a verdict", ErrProtocol)
	}
	return h, err
}

// Answer answers a hello: with self and, if refused is not nil, a refusal. The
// caller sets a deadline on the connection, and closes it after a refusal.
func Answer(conn io.Writer, self Hello, refused *Refused) error {
	self.ExpectID, self.ExpectIncarnation = "", ""
	_, err := conn.Write(appendHello(nil, self, refused))
	return err
}

// A Code says why a connection was refused.
type Code byte

// The codes. Later versions may send others.
const (
	CodeOK               Code = iota // not refused
	CodeVersion                      // the two ends have no protocol version in common, or one doesn't know the other's entries
	CodeOtherCluster                 // the ends belong to different clusters
	CodeOtherNode                    // the dialler expected another node here, or both ends are the same
	CodeOtherIncarnation             // the node has another data folder than the one that is meant
	CodeNotMember                    // the node has no cluster yet, or the peer is no member of it
	CodeRemoved                      // the peer was removed from the cluster
	CodeBusy                         // too many connections
	CodePurpose                      // the connection is for something that is unknown here
	CodeForbidden                    // the certificate of the peer does not allow it
)

var codeNames = [...]string{
	"ok", "version", "other cluster", "other node", "other incarnation", "not a member", "removed", "busy", "purpose", "forbidden",
}

// String returns the code's name.
func (c Code) String() string {
	if int(c) < len(codeNames) {
		return codeNames[c]
	}
	return fmt.Sprintf("code %d", byte(c))
}

// Refused says that the two ends of a connection don't belong together.
type Refused struct {
	Code    Code
	Message string // what differs and what to do
	Peer    Hello  // the other end's
	ByPeer  bool   // the other end refused, and not this one
}

// Error says who refused whom, and why.
func (e *Refused) Error() string {
	who := cmp.Or(e.Peer.NodeID, "a client")
	if e.ByPeer {
		return fmt.Sprintf("refused by %s (%s): %s", printable(who), e.Code, printable(e.Message))
	}
	return fmt.Sprintf("refused %s (%s): %s", printable(who), e.Code, printable(e.Message))
}

// printable returns text from the other end as it can go into a log line.
func printable(text string) string {
	if strings.ContainsFunc(text, unicode.IsControl) {
		return fmt.Sprintf("%q", text)
	}
	return text
}

// Check is what an accepting end has to check of any hello: it returns why
// peer is refused, or nil. Whether peer is a member is for the node to say.
func Check(self, peer Hello) *Refused {
	refuse := refuser(peer)
	switch {
	case peer.ProtocolVersion < MinVersion:
		return refuse(CodeVersion, "it speaks protocol version %d, this node at least %d: upgrade it", peer.ProtocolVersion, MinVersion)
	case peer.Purpose != PurposeRaft && peer.Purpose != PurposeAPI:
		return refuse(CodePurpose, "a connection for %s", peer.Purpose)
	case Apart(self, peer) != "":
		return refuse(CodeOtherCluster, "%s", Apart(self, peer))
	case peer.ExpectID != "" && peer.ExpectID != self.NodeID:
		return refuse(CodeOtherNode, "this is node %s, not %s: correct the address of %s", self.NodeID, peer.ExpectID, peer.ExpectID)
	case peer.ExpectIncarnation != "" && peer.ExpectIncarnation != self.Incarnation:
		return refuse(CodeOtherIncarnation, "node %s has the data directory %s, not %s: if its data was lost, it rejoins automatically; otherwise start it with its own directory",
			self.NodeID, self.Incarnation, peer.ExpectIncarnation)
	}
	return checkEnds(self, peer)
}

// CheckAnswer is what a dialling end has to check of the hello that answered
// its own, self: it returns why peer is refused, or nil.
func CheckAnswer(self, peer Hello) *Refused {
	refuse := refuser(peer)
	switch {
	case peer.ProtocolVersion < MinVersion:
		return refuse(CodeVersion, "it speaks protocol version %d, this end at least %d: upgrade it", peer.ProtocolVersion, MinVersion)
	case peer.NodeID == "" || peer.Incarnation == "":
		return refuse(CodeOtherNode, "the response has no node id")
	case Apart(self, peer) != "":
		return refuse(CodeOtherCluster, "%s", Apart(self, peer))
	case self.ExpectID != "" && self.ExpectID != peer.NodeID:
		return refuse(CodeOtherNode, "node %s was expected at its address: correct the address", self.ExpectID)
	case self.ExpectIncarnation != "" && self.ExpectIncarnation != peer.Incarnation:
		return refuse(CodeOtherIncarnation, "it has the data directory %s, not %s: if its data was lost, it rejoins automatically; otherwise start it with its own directory",
			peer.Incarnation, self.ExpectIncarnation)
	}
	peer.Purpose = self.Purpose
	return checkEnds(self, peer)
}

// checkEnds checks what is the same at both ends.
func checkEnds(self, peer Hello) *Refused {
	refuse := refuser(peer)
	switch {
	case self.NodeID != "" && self.NodeID == peer.NodeID && self.Incarnation != peer.Incarnation:
		return refuse(CodeOtherNode, "two nodes are called %s: give one another id", self.NodeID)
	case peer.Purpose != PurposeRaft:
		return nil
	case self.ClusterID == "" || peer.ClusterID == "":
		return refuse(CodeNotMember, "a node takes part in Raft only once it has a cluster")
	case peer.NodeID == "" || peer.Incarnation == "" || peer.Addr == "":
		return refuse(CodeOtherNode, "a Raft stream needs a node id, an incarnation and an address")
	case self.NodeID == peer.NodeID:
		return refuse(CodeOtherNode, "a node needs no Raft stream to itself")
	}
	return nil
}

func refuser(peer Hello) func(Code, string, ...any) *Refused {
	return func(code Code, format string, args ...any) *Refused {
		return &Refused{Code: code, Message: fmt.Sprintf(format, args...), Peer: peer}
	}
}
